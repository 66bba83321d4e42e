"""Formats the results as a table."""

import statistics

from undb_breadth.measure import Result

DISK_FLOOR_BYTES = 64 * 1024
HEADER = (
    f"{'operation':36} {'peer':8}{'n':>6}{'ratio':>8}{'growth':>8}{'work':>5}"
    f"{'cpu ms':>9}{'peer':>8}{'wall ms':>9}{'peer':>7}{'disk MiB':>9}{'peer':>7}"
)
BASELINE_HEADER = f"{'cpu/base':>10}{'wall/base':>10}{'disk/base':>10}"


def peer_columns(result: Result) -> str:
    row, ours, theirs = result.row, result.ours[1], result.theirs[1]
    return (
        f"{row.name:36} {row.peer.__name__:8}{result.n:6}{result.ratio:8.1f}"
        f"{result.growth:8.1f}{'!' if result.grows_too_fast else ' '}{row.work:4}"
        f"{ours.cpu * 1000:9.1f}{theirs.cpu * 1000:8.1f}{ours.wall * 1000:9.0f}{theirs.wall * 1000:7.0f}"
        f"{ours.disk / 2**20:9.1f}{theirs.disk / 2**20:7.1f}"
    )


def baseline_columns(result: Result) -> str:
    ours, baseline = result.ours[1], result.baseline
    if baseline is None:
        return f"{'-':>10}" * 3
    disk = max(ours.disk, DISK_FLOOR_BYTES) / max(baseline.disk, DISK_FLOOR_BYTES)
    return f"{ours.cpu / baseline.cpu:10.2f}{ours.wall / baseline.wall:10.2f}{disk:10.2f}"


def report(results: list[Result], failures: list[str], *, has_baseline: bool) -> None:
    print(HEADER + (BASELINE_HEADER if has_baseline else ""))
    for result in sorted(results, key=lambda result: -result.ratio):
        print(peer_columns(result) + (baseline_columns(result) if has_baseline else ""))
    for failure in failures:
        print(failure)
    ratios = [result.ratio for result in results]
    print(
        f"{len(results)} rows: {sum(ratio > 10 for ratio in ratios)} above 10 x, "
        f"{sum(ratio > 5 for ratio in ratios)} above 5 x, "
        f"geometric mean {statistics.geometric_mean(ratios or [1]):.2f} x, "
        f"{sum(result.grows_too_fast for result in results)} grow faster than 2 x their work, {len(failures)} failed"
    )
