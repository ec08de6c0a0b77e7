"""Drives quorker's core on simpy, and judges what it does. `runs` assembles these parts.

`network`, `disks`, `members` and `clients` replace the parts of `quorker_transport`, and `faults`
breaks them. `oracles` checks the guarantees at each step, also for the runs of `real`.

`model` is a second, simple implementation of the job store, against which every reply is compared.
`store_fuzzer` sends random commands to one job store, without Raft or a network.

A *stand-in* is a simplified module that replaces I/O code. Each item names modules of
`quorker_sim`, and then the modules of `quorker_transport` that they replace:

* `cluster/members/host.py` for `member/driver.py`: performs a member's effects in order.
* `cluster/members/node.py` for `member/node.py`: a member without a job store.
* `cluster/members/member_node.py` for `member/node.py`, `member/request_handler.py` and
  `directory/snapshot*.py`: a member with its store, and its clients.
* `runs/upgrades.py` for `member/start.py`: members of different versions.
* `cluster/network/links.py` for `network/peers.py`: links between members.
* `cluster/network/wire.py` for `network/stream.py` and `connection.py`: messages as bytes,
  encoded by the real codec.
* `cluster/network/connection.py` for `client/route.py`: a connection from a client to a member.
* `cluster/clients/session_client.py` for `client/client.py` and `client/session_driver.py`: a
  client process.
* `cluster/disks/disk.py` for `directory/disk.py`: writes, at the level of records.
* `cluster/disks/file_disk.py` and `cluster/disks/crash_states.py` for `directory/disk.py`: writes,
  at the level of files.
* `world/clock.py` for `clock.py`: wall and monotonic time.
* `stories/recordings/replay.py` for `directory/flight_recorder.py`: inputs of a real member, run
  again.
"""
