"""The notes of `quorker job enqueue`."""

from inspect import Signature

import pytest

from quorker.admin.declared_tasks import DeclaredTask
from quorker.cli.enqueueing import EnqueueOptions, _note_unknown_options, job_request
from quorker.options import JobSettings


@pytest.mark.parametrize(("key", "lacking"), [(None, "no `unique`, no `rate`"), ("order-42", "no `rate`")])
def test_note_about_missing_task_options_omits_an_option_that_was_given(capsys, key, lacking):
    task = DeclaredTask("charge", Signature(), JobSettings(), ("unique", "rate"))
    options = EnqueueOptions(unique=key)
    _note_unknown_options(job_request("charge", [], {}, options), task, options)
    assert f"the job has {lacking}: use --app" in capsys.readouterr().err
