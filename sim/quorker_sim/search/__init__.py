"""Has what all searches share. `processes` is their pool of processes, and `remote` takes its place
on a Dask cluster. `shrink` makes a failing case smaller, and `failures` saves it."""
