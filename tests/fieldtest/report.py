"""The table of results, and its comparison with the known failures."""

import contextlib
import sys
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .lab import Failure
from .origin import Traffic


@dataclass
class Row:
    workload: str
    situation: str
    seconds: float | None = None
    speed: float | None = None
    traffic: Traffic | None = None
    note: str = ""
    # The first line goes into the table, and the rest into the log.
    problem: str = ""


class Report:
    def __init__(self, judges_time: bool) -> None:
        self.judges_time = judges_time
        self.rows: list[Row] = []
        listed = tomllib.loads(Path(__file__).with_name("known-failures.toml").read_text())
        self.known: dict[tuple[str, str], str] = {
            (workload, situation): entry["cause"]
            for entry in listed.get("failure", [])
            if judges_time or not entry.get("slow")
            for workload in entry["workloads"]
            for situation in entry["situations"]
        }

    @contextlib.contextmanager
    def row(self, workload: str, situation: str) -> Iterator[Row]:
        """Adds a row. A `Failure` ends the block, and becomes the row's problem."""
        row = Row(workload, situation)
        try:
            yield row
        except Failure as failure:
            row.problem = str(failure)
        self.add(row)

    def add(self, row: Row) -> None:
        self.rows.append(row)
        details = f" {row.problem}" if self.is_unexpected(row) else ""
        sys.stderr.write(f"{row.workload}, {row.situation}: {self._result(row)}{details}\n")

    def compare(self, row: Row, seconds: float, reference: str, reference_seconds: float, aim: float) -> None:
        """Records a speed. Timings are noisy, so only a wide miss of the aim is a failure."""
        row.seconds, row.speed = seconds, reference_seconds / seconds
        row.note = f"{reference_seconds:.2f} s {reference}; aim {aim} {'met' if row.speed >= aim else 'missed'}"
        if self.judges_time and row.speed < aim / 2:
            raise Failure("too slow")

    def is_unexpected(self, row: Row) -> bool:
        return bool(row.problem) != ((row.workload, row.situation) in self.known)

    def _result(self, row: Row) -> str:
        if self.is_unexpected(row):
            return "FAILED" if row.problem else "UNEXPECTED PASS"
        return "known failure" if row.problem else "ok"

    def _cells(self, row: Row) -> list[str]:
        times = ["" if value is None else f"{value:.2f}" for value in (row.seconds, row.speed)]
        traffic = [f"{row.traffic.requests:,}", f"{row.traffic.body_bytes:,}"] if row.traffic else ["", ""]
        notes = [row.problem.partition("\n")[0], self.known.get((row.workload, row.situation)), row.note]
        return [row.workload, row.situation, self._result(row), *times, *traffic, "; ".join(filter(None, notes))]

    def table(self) -> str:
        order = [row.workload for row in self.rows]
        lines = [["workload", "situation", "result", "seconds", "speed", "origin requests", "origin bytes", "notes"]]
        lines += [self._cells(row) for row in sorted(self.rows, key=lambda row: order.index(row.workload))]
        formats = [f"{side}{max(map(len, column))}" for side, column in zip("<<<>>>><", zip(*lines))]
        return "\n".join("  ".join(map(format, line, formats)).rstrip() for line in lines)
