"""Measures the simulator itself: which code it runs, and which bugs it finds.

The mutants of the catalogue are written together with the runs that find them, so they cannot show
what the runs never do. This package generates mutants from the syntax of the core, the transport
and the worker.

The measurements recompile the code in memory, with calls to a probe (`verification.instrument`).
`mutations` puts a switch at each sampled mutant. While a switch is off, the code behaves as usual,
and the probe counts how often the mutant would have decided otherwise. Runs are deterministic, so a
run in which that never happens cannot show the mutant. `measure` therefore performs each run once
with all switches off, and then tries each mutant only on the runs that it affects.
"""
