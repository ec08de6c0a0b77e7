"""Has the words, the faults and the safeguards of a deployment, which is a file with
`[cluster]`."""
