"""Runs quorker's sans-IO core on simpy, with stand-ins for all that does I/O.

`network`, `members` and `session_client` replace the parts of `quorker_transport`, `faults` breaks
them, and `phases` leads through a run.

A *stand-in* is a simplified module that replaces I/O code. Each item names modules of
`quorker_sim`, and then the modules of `quorker_transport` that they replace:

* `core_engine/members/driver.py` for `member/driver.py`: performs a member's effects in order.
* `workloads/bare_raft/node.py` for `member/node.py`: a member without a job store.
* `core_engine/members/member_node.py` for `member/node.py`, `member/request_handler.py` and
  `directory/snapshot*.py`: a member with its store, and its clients.
* `workloads/jobs_on_core/upgrades.py` for `member/start.py`: members of different versions.
* `sans_io/links.py` for `network/peers.py`: links between members.
* `core_engine/network/wire.py` for `network/stream.py` and `connection.py`: messages as bytes,
  encoded by the real codec.
* `core_engine/network/connection.py` for `client/route.py`: a connection from a client to a member.
* `core_engine/session_client.py` for `client/client.py` and `client/session_driver.py`: a
  client process.
* `disks/record_disk.py` for `directory/disk.py`: writes, at the level of records.
* `disks/file_disk.py` and `world/crash_states.py` for `directory/disk.py`: writes,
  at the level of files.
* `world/clock.py` for `clock.py`: wall and monotonic time.
* `cluster/stories/recordings/replay.py` for `directory/flight_recorder.py`: inputs of a real
  member, run again.
"""
