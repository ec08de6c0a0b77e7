"""`queues_sim.py QUEUE SEEDS` checks that each accepted job runs, and that each seed repeats."""

import sys

from effects import finished

from quorker_sim import Postgres, Programs, Redis, Simulation, Workload

WAIT_SECONDS = 130


def simulation_of(queue):
    module = f"with_{queue}"

    class Jobs(Workload):
        requests = 8

        def setup(self, client):
            finished.clear()
            self.accepted = set()
            yield self.cluster.sleep(500)

        def request(self, client, draw):
            yield from self.enqueue(client, draw.below(10**9))

        def enqueue(self, client, key):
            if (yield client.call(f"{module}:enqueue", key, timeout_ms=4000)).ok:
                self.accepted.add(key)

        def check(self, client):
            yield from self.enqueue(client, -1)
            assert -1 in self.accepted, "the queue accepts no job after the faults"
            for _ in range(WAIT_SECONDS):
                if self.accepted <= finished:
                    return
                yield self.cluster.sleep(1000)
            raise AssertionError(f"the jobs {sorted(self.accepted - finished)} have not run")

    is_on_redis = queue in ("arq", "dramatiq")
    store = {"cache": Redis(durable=True)} if is_on_redis else {"db": Postgres(f"{module}:setup")}
    programs = Programs({**store, "worker": f"{module}:worker"}, expected_errors=[SystemExit])
    return Simulation(programs, Jobs, wait_seconds=WAIT_SECONDS + 20)


def main(queue, seeds):
    simulation, has_failed = simulation_of(queue), False
    for seed in range(int(seeds)):
        violation = simulation.run(seed).repeated().violation
        print(f"seed {seed}: {violation or f'{len(finished)} jobs ran, and the run repeats'}", flush=True)
        has_failed |= violation is not None
    return has_failed


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
