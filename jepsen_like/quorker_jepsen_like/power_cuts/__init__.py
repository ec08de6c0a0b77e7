"""Cuts the power of a real Linux kernel that runs quorker, and checks what has survived.

`kill -9` spares the page cache, and the simulator only has our own model of a disk. Here, members
run on the real file systems of a *guest*: Debian's User-mode Linux, which is a kernel that runs as
an ordinary process. The guest has no network device. The host serves its drives, and a cut kills
the guest and discards some or all of the sectors that the drives had not been told to flush.

The guest reports each acknowledgement on its console, and the host keeps it in a ledger. A boot
takes seconds, so the host also saves *further states* while the guest works: what a cut at that
moment would have left on the drives, with a copy of the ledger. The next boot starts the members on
each of these states, and the ledger judges what they still have. Then the work goes on from the
state of the real cut.

| module | job |
|---|---|
| `run` | runs the rounds, and prints the verdict |
| `plan` | lists the rounds, the file systems, and the syncs that are removed to test the campaign |
| `rig` | runs one round: boots the guest, saves states, and cuts the power |
| `ledger`, `events` | judge what the guest reports |
| `drive`, `virtio` | model a drive with a write cache, and connect it to the guest |
| `image`, `machine` | build the guest, and start and kill it |
| `guest` | is the program that runs in the guest |
"""
