"""Keeps imports working that use this module path of version 0.1.0. The newer names of
`quorker.testing` need an extra."""

from quorker.testing import AppUnderTest, JobRow, TestingStopped, open_memory

__all__ = ["AppUnderTest", "JobRow", "TestingStopped", "open_memory"]
