"""Decides whether this version is slower than the last release.

Both versions are measured in each round, one right after the other. Equal code often differs by a
tenth between two measurements, and sometimes by half. Among three dozen figures, three rounds would
therefore often show a regression that does not exist. So a figure whose median is more than
`SLOWDOWN_MAX` times as bad is only a suspect, and its workload is measured again. It is a
regression if it is still a suspect after `ROUNDS_TO_CONFIRM` rounds, and was worse in all of them
but one.
"""

from collections.abc import Callable
from statistics import median
from typing import Final

from report import FIGURES, Ratio, cell, is_rate, known, print_table
from rounds import Round
from servers import LAST_RELEASE
from systems import RELEASE

SLOWDOWN_MAX: Final = 1.2
ROUNDS_TO_CONFIRM: Final = 9
DEPLOYED: Final = ("quorker-3", RELEASE)
EMBEDDED: Final = ("this version", LAST_RELEASE)


def slowdowns(rounds: list[Round]) -> dict[str, list[float]]:
    """Return for each figure how many times as bad as the release it was in each round."""
    found: dict[str, list[float]] = {}
    for figure in FIGURES:
        for own, released in (DEPLOYED, EMBEDDED):
            if ratios := known(map(Ratio(figure, figure, own, [released]).of, rounds)):
                found[figure] = [1 / each for each in ratios] if is_rate(figure) else ratios
    return found


def _is_suspect(ratios: list[float]) -> bool:
    return median(ratios) > SLOWDOWN_MAX


def _is_regression(ratios: list[float]) -> bool:
    return len(ratios) >= ROUNDS_TO_CONFIRM and _is_suspect(ratios) and sum(each <= 1 for each in ratios) <= 1


def find_regressions(rounds: list[Round], measure: Callable[[int, list[str]], Round]) -> list[str]:
    """Print the comparison, and return the figures that have become worse. `measure` gets the
    number of a further round and the workloads that have a suspect."""
    rounds = [*rounds]
    while len(rounds) < ROUNDS_TO_CONFIRM:
        suspects = [figure for figure, ratios in slowdowns(rounds).items() if _is_suspect(ratios)]
        if not suspects:
            break
        print(f"round {len(rounds) + 1} checks {', '.join(suspects)}", flush=True)
        rounds.append(measure(len(rounds), sorted({figure.split()[0] for figure in suspects})))
    found = slowdowns(rounds)
    print_table(
        f"Against {LAST_RELEASE} (above 1 is worse)",
        ["ratio", "rounds", "regression"],
        {
            figure: [cell(ratios), str(len(ratios)), "yes" if _is_regression(ratios) else "no"]
            for figure, ratios in found.items()
        },
    )
    return [figure for figure, ratios in found.items() if _is_regression(ratios)]
