"""`quorker doctor` checks for problems, and says how to fix them."""

from __future__ import annotations

from typing import Final

from quorker.cli.check_results import CheckResult, print_results
from quorker.cli.cluster_checks import check_cluster
from quorker.cli.machine_checks import check_machine
from quorker.cli.options import DEFAULT_ADDRESS, DoctorOptions, client_program
from quorker_core.errors import EXIT_OK, EXIT_REFUSED

NOTHING_GIVEN: Final = DoctorOptions()

doctor_program = client_program("doctor")


@doctor_program.default
async def doctor(*, options: DoctorOptions = NOTHING_GIVEN) -> int:
    """Check the members of a cluster, or with --data the disk, limits and settings of this machine.

    It changes nothing. Exit code 1 means that it found an error.
    """
    results = list[CheckResult]()
    if options.data is not None:
        results += check_machine(options.data, options.secret_file)
    if options.address or options.data is None:
        results += await check_cluster(options, options.address or (DEFAULT_ADDRESS,))
    return EXIT_REFUSED if print_results(options.output, results) else EXIT_OK
