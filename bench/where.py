"""Shows where the leader and the followers spend their CPU time.

    python bench/where.py [enqueue|whole] [--concurrency 64] [--count N] [--places] [--folder DIR]

Figures are CPU time for each command, which other load on the machine changes least.
"""

import tempfile
from pathlib import Path

from member_protocol import Member
from rounds import parser_of
from run import cpu_seconds, differences, find_leader, quorker_cluster


def measure(members: list[Member], what: str, concurrency: int, count: int, kinds: list[str]) -> None:
    leader, _ = find_leader(members)
    leader.ask(what, concurrency=concurrency, count=max(1, count // 10))
    before = cpu_seconds(members)
    for member in members:
        member.ask("sample")
    figures = leader.ask(what, concurrency=concurrency, count=count)
    samples = [member.ask("sampled") for member in members]
    spent = differences(before, cpu_seconds(members))
    print(f"{what} C={concurrency}: {figures['per_second']:,.0f} per second, ", end="")
    print(f"p50 {figures['p50_ms']:.2f} ms, p99 {figures['p99_ms']:.2f} ms")
    for member, used, found in zip(members, spent, samples, strict=True):
        name = "leader" if member is leader else "follower"
        print(f"{name}: {used / count * 1e6:.0f} us of CPU per command")
        for kind in kinds:
            print_shares(found[kind], sum(found["parts"].values()))


def print_shares(counts: dict[str, int], total: int) -> None:
    for name, samples in sorted(counts.items(), key=lambda item: -item[1]):
        print(f"  {100 * samples / total:5.1f} %  {name}")


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("what", nargs="?", choices=["enqueue", "whole"], default="enqueue")
    parser.add_argument("--concurrency", type=int, default=64)
    parser.add_argument("--count", type=int, default=20_000)
    parser.add_argument("--places", action="store_true", help="also by function")
    given = parser.parse_args()
    kinds = ["parts", "places"] if given.places else ["parts"]
    with (
        tempfile.TemporaryDirectory(prefix="quorker-where-", dir=given.folder) as folder,
        quorker_cluster(Path(folder)) as members,
    ):
        measure(members, given.what, given.concurrency, given.count, kinds)


if __name__ == "__main__":
    main()
