"""Reads the files with a table `[cluster]`, in the words of `cases.deployments.vocabulary`."""
