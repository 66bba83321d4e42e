"""Measures a row on UNDB, its peer and the baseline, and compares their answers."""

import random
import resource
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import NamedTuple

import undb
from undb_breadth.resp import UnknownCommandError
from undb_breadth.servers import Server, Undb
from undb_breadth.trial import Row, Step, Trial

CPU_FLOOR_S = 0.001
GROWTH_FROM_S = 0.010
TRIES_MAX, REPEAT_WITHIN_S = 3, 0.3


class Cost(NamedTuple):
    cpu: float
    wall: float
    disk: int


@dataclass
class Result:
    """The costs of a row at the sizes n and 10 n."""

    row: Row
    n: int
    ours: list[Cost] = field(default_factory=list)
    theirs: list[Cost] = field(default_factory=list)
    baseline: Cost | None = None
    """The baseline's cost at 10 n, if it ran the row."""
    baseline_error: Exception | None = None
    """Why the baseline failed, unless it only lacks a command."""

    @property
    def ratio(self) -> float:
        return max(ours.cpu / theirs.cpu for ours, theirs in zip(self.ours, self.theirs, strict=True))

    @property
    def growth(self) -> float:
        return self.ours[1].cpu / self.ours[0].cpu

    @property
    def grows_too_fast(self) -> bool:
        return self.growth > 2 * self.row.work and self.ours[1].cpu >= GROWTH_FROM_S


def ended_children_cpu() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def timed(step: Step, trial: Trial) -> tuple[object, Cost]:
    """Returns a step's answer and cost. The CPU time includes programs that the step runs, such as `undb import`."""
    server = trial.server
    server.wait_until_calm()
    cpu, disk, began = server.cpu() + ended_children_cpu(), server.disk(), time.monotonic()
    answer = step(trial)
    wall = time.monotonic() - began
    server.wait_until_calm()
    cpu = server.cpu() + ended_children_cpu() - cpu - server.idle_share * (time.monotonic() - began)
    return answer, Cost(max(cpu, CPU_FLOOR_S), wall, server.disk() - disk)


def measure(server: Server, row: Row, n: int, seed: int) -> tuple[list[object], Cost]:
    """Returns the answers of each try, and the lowest cost."""
    step = row.run if isinstance(server, Undb) else row.peer_run or row.run
    answers: list[object] = []
    costs: list[Cost] = []
    deadline = time.monotonic() + REPEAT_WITHIN_S
    with ExitStack() as stack:
        while len(costs) < server.tries_min or (len(costs) < TRIES_MAX and time.monotonic() < deadline):
            if row.check or not costs:
                stack.close()
                trial = Trial(server, row, n, f"{seed} {row.name} {n} {len(costs)}", stack)
                if row.fill:
                    row.fill(trial)
            answer, cost = timed(step, trial)
            answers.append((answer, row.check(trial) if row.check else None))
            costs.append(cost)
    return answers, min(costs)


def check_answers(answers: list[object], expected: list[object], size: int) -> None:
    # The servers may have made different numbers of tries.
    for ours, theirs in zip(answers, expected, strict=False):
        if ours != theirs:
            left, right = repr(ours), repr(theirs)
            at = next((at for at, (a, b) in enumerate(zip(left, right, strict=False)) if a != b), 0)
            raise RuntimeError(f"the answers differ at size {size}: {left[at:]:.100} against {right[at:]:.100}")


def compare(row: Row, ours: Undb, peer: Server, baseline: Undb | None, seed: int) -> Result:
    n = round(row.n * random.Random(f"{seed} {row.name}").uniform(0.7, 1.3)) if seed else row.n
    result = Result(row, n)
    for size in n, 10 * n:
        answers, cost = measure(ours, row, size, seed)
        expected, peer_cost = measure(peer, row, size, seed)
        check_answers(answers, expected, size)
        result.ours.append(cost)
        result.theirs.append(peer_cost)
        if baseline:
            try:
                answers, result.baseline = measure(baseline, row, size, seed)
                check_answers(answers, expected, size)
            except UnknownCommandError, undb.NotSupportedError:
                baseline, result.baseline = None, None
            except Exception as error:
                baseline, result.baseline, result.baseline_error = None, None, error
    return result
