"""Fakes and small clusters that several test files share."""
