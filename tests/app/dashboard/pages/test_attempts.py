"""Frames of libraries are folded."""

import pytest

from quorker.dashboard.pages.jobs import parts_of

OWN = '  File "/shop/mail.py", line 46, in send\n    smtp.connect(HOST)\n'
SOCKET = '  File "/usr/lib/python3.11/socket.py", line 836, in connect\n    sock.connect(sa)\n    ^^^^^^^^\n'
PACKAGE = '  File "/venv/lib/python3.11/site-packages/trio/run.py", line 5, in run\n'
HEAD = "Traceback (most recent call last):\n"
ERROR = "ConnectionRefusedError: [Errno 111] Connection refused\n"
BETWEEN = "\nDuring handling of the above exception, another exception occurred:\n\n"


@pytest.mark.parametrize(
    ("chunks", "folded"),
    [
        ([HEAD + OWN, SOCKET + PACKAGE, ERROR], [0, 2, 0]),
        (
            [HEAD + OWN + ERROR + BETWEEN + HEAD, SOCKET, OWN + "ValueError: two\n    indented lines"],
            [0, 1, 0],
        ),
        ([HEAD + SOCKET + PACKAGE + ERROR], [0]),
        (["  | no traceback\r\n"], [0]),
        ([""], [0]),
    ],
)
def test_library_frames_of_a_traceback_are_folded_if_it_has_user_frames(chunks, folded):
    parts = parts_of("".join(chunks))
    assert [part.text for part in parts] == chunks
    assert [part.frames for part in parts] == folded
