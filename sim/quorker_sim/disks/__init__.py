"""Simulates disks that crash and get damaged. A disk holds either Raft records or the files of the
real storage code."""
