"""Secrets in files that change while they are in use."""

from pathlib import Path

import pytest

from quorker_core.errors import ConfigurationError
from quorker_transport.network.credential_files import open_secrets

OLD, NEW = b"the old secret 0123", b"the new secret 4567"


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "key"
    path.write_bytes(OLD + b"\n")
    return path


def test_old_and_new_secret_are_both_valid_during_a_rotation(file):
    secrets, successor = open_secrets(file), file.with_name("key.next")
    assert secrets.value == (OLD,)
    successor.write_bytes(NEW)
    assert secrets.value == (OLD, NEW)
    successor.replace(file)
    assert secrets.value == (NEW,)


def test_secrets_are_reloaded_when_their_folder_is_replaced_as_a_whole(tmp_path):
    """This is how Kubernetes changes a mounted Secret: all files lie behind one symbolic link."""
    for folder, files in {"1": {"key": OLD}, "2": {"key": OLD, "key.next": NEW}, "3": {"key": NEW}}.items():
        (tmp_path / folder).mkdir()
        for name, secret in files.items():
            (tmp_path / folder / name).write_bytes(secret)
    (tmp_path / "data").symlink_to("1")
    (tmp_path / "key").symlink_to("data/key")
    secrets = open_secrets(tmp_path / "key")
    found = [secrets.value]
    for folder in "23":
        (tmp_path / "new").symlink_to(folder)
        (tmp_path / "new").replace(tmp_path / "data")
        if folder == "2":
            (tmp_path / "key.next").symlink_to("data/key.next")
        found.append(secrets.value)
    assert found == [(OLD,), (OLD, NEW), (NEW,)]


def test_secret_of_several_lines_is_one_secret(file):
    """`openssl rand -base64 64` writes two lines."""
    file.write_bytes(OLD + b"\n" + NEW + b"\n")
    assert open_secrets(file).value == (OLD + b"\n" + NEW,)


@pytest.mark.parametrize(
    ("damage", "said"),
    [
        (lambda file: file.unlink(), "cannot read the secret file: [Errno 2]"),
        (lambda file: file.write_bytes(b"short"), "the secret has 5 bytes: use at least 16"),
        (lambda file: file.with_name("key.next").touch(), "key.next is empty; the secret has 0 bytes"),
    ],
    ids=["missing", "short", "empty successor"],
)
def test_damaged_secret_file_keeps_the_previous_secret_in_use_and_warns_once(file, caplog, damage, said):
    secrets = open_secrets(file)
    damage(file)
    assert [secrets.value, secrets.value] == [(OLD,), (OLD,)]
    (warning,) = caplog.messages
    assert said in warning
    assert warning.endswith("; the secret read before stays in use")
    with pytest.raises(ConfigurationError):
        open_secrets(file)
    file.with_name("key.next").unlink(missing_ok=True)
    file.write_bytes(NEW)
    assert secrets.value == (NEW,)


def test_failed_read_is_repeated_although_the_files_have_not_changed(file, monkeypatch, caplog):
    def refuse(path):
        raise PermissionError(13, "Permission denied", str(path))

    secrets = open_secrets(file)
    file.with_name("key.next").write_bytes(NEW)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", refuse)
        assert [secrets.value, secrets.value] == [(OLD,), (OLD,)]
    assert secrets.value == (OLD, NEW)
    assert caplog.text.count("Permission denied") == 1
