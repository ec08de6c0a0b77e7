"""Parametrizes transcript tests by file. Skips them visibly if the files are absent.

If their folder is named explicitly, missing files are an error.
"""

import os
from pathlib import Path

import pytest

from tests.support.transcript.vectors import VECTORS_VARIABLE, VectorKind, find_vectors, vectors_root

REPOSITORY = Path(__file__).resolve().parents[3]
FIXTURES = {
    "quorum_vector": VectorKind.QUORUM,
    "confchange_vector": VectorKind.CONFCHANGE,
    "interaction_vector": VectorKind.INTERACTION,
}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    for fixture, kind in FIXTURES.items():
        if fixture in metafunc.fixturenames:
            metafunc.parametrize(fixture, vector_parameters(kind))


def vector_parameters(kind: VectorKind) -> list[object]:
    root = vectors_root(REPOSITORY, os.environ)
    found = find_vectors(root, kind)
    if not found:
        reason = f"no {kind.name.lower()} vectors below {root}"
        if os.environ.get(VECTORS_VARIABLE):
            raise pytest.Collector.CollectError(
                f"{reason}. {VECTORS_VARIABLE} names that folder: correct it, or unset it to skip these tests"
            )
        skip = pytest.mark.skip(reason=f"{reason} (set {VECTORS_VARIABLE} to their folder)")
        return [pytest.param(None, id="absent", marks=skip)]
    return [pytest.param(path, id=path.stem) for path in found]
