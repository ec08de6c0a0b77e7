"""The notes of `quorker job enqueue`."""

from inspect import Signature

import pytest

from quorker.admin.declared_tasks import DeclaredTask
from quorker.cli.enqueueing import EnqueueOptions, _note_unknown_options
from quorker.options import JobSettings


@pytest.mark.parametrize(("key", "lacking"), [(None, "no `unique`, no `rate`"), ("order-42", "no `rate`")])
def test_option_that_was_given_is_not_reported_as_missing(capsys, key, lacking):
    task = DeclaredTask("charge", Signature(), JobSettings(), ("unique", "rate"))
    _note_unknown_options("charge", task, EnqueueOptions(unique=key))
    assert f"the job has {lacking}: use --app" in capsys.readouterr().err
