"""Collects the samples of a comparison, and writes them as a Markdown table and an SVG chart."""

import json
import math
import os
import re
import sys
from html import escape
from statistics import median


class Row:
    """The samples of one workload. With `is_paired`, a ratio is the median of the ratios of the rounds. Otherwise it
    is the ratio of the medians."""

    def __init__(self, peer, workload, clients=None, is_paired=False):
        self.name = f"{peer}: {workload}" + (f", {clients} client{'s' * (clients > 1)}" if clients else "")
        self.is_paired, self.ours, self.theirs = is_paired, [], []

    def medians(self, figure):
        return [median(it[figure] for it in samples) for samples in (self.ours, self.theirs)]

    def ratio(self, figure):
        pairs = [self.medians(figure)]
        if self.is_paired:
            pairs = [(ours[figure], theirs[figure]) for ours, theirs in zip(self.ours, self.theirs)]
        return median(ours / theirs if theirs else math.inf for ours, theirs in pairs)


class Report:
    def __init__(self, folder, only):
        folder.mkdir(parents=True, exist_ok=True)
        self.folder, self.only, self.rows, self.notes = folder, only, [], []
        self.samples = (folder / "samples.jsonl").open("w")

    def wants(self, row):
        return re.search(self.only, row.name) is not None

    def note(self, text):
        print(text, file=sys.stderr, flush=True)
        self.notes.append(text)

    def add(self, row, system, sample):
        if not self.wants(row):
            return
        if row not in self.rows:
            self.rows.append(row)
        (row.ours if system.name == "Rookery" else row.theirs).append(sample)
        line = {"row": row.name, "system": system.name, "load_average": os.getloadavg()[0], **sample}
        print(json.dumps(line), file=self.samples, flush=True)
        print(f"{row.name}: {system.name} {sample['per_second']:,.0f}/s", file=sys.stderr, flush=True)

    def write(self):
        rows = [row for row in self.rows if row.ours and row.theirs]  # The run may have been interrupted.
        if not rows:
            print("No row was measured. Check --only, which is matched against names such as 'etcd: get, 1 client'.",
                  file=sys.stderr)
            return
        text = table(rows) + "\n" + "".join(f"- {note}\n" for note in self.notes)
        (self.folder / "comparison.md").write_text(text)
        (self.folder / "comparison.svg").write_text(chart(rows))
        print(f"\n{text}\nThe table, the chart and all samples are in {self.folder}.")


def table(rows):
    lines = ["| peer and workload | per second: Rookery / peer | ratio | median latency, ms "
             "| server CPU per operation, µs | CPU ratio |", "| --- " * 6 + "|"]
    for row in rows:
        cells = [
            row.name,
            "{:,.0f} / {:,.0f}".format(*row.medians("per_second")),
            f"**{row.ratio('per_second'):.2f}**",
            "{:.2f} / {:.2f}".format(*row.medians("p50_ms")) if "p50_ms" in row.ours[0] else "",
            "{:,.1f} / {:,.1f}".format(*row.medians("cpu_us")),
            f"{row.ratio('cpu_us'):.2f}",
        ]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


def chart(rows):
    """Draws a bar from 1 to each ratio. The scale is logarithmic, so that half and double look equally far."""
    ratios = [row.ratio("per_second") for row in rows]
    low, high = math.floor(math.log2(min(*ratios, 0.5))), math.ceil(math.log2(max(*ratios, 2)))
    top, bottom = 56, 56 + 22 * len(rows)

    def x(ratio):
        return round(350 + 380 * (math.log2(ratio) - low) / (high - low))

    def text(x, y, anchor, content):
        return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(content)}</text>'

    parts = ['<rect width="100%" height="100%" fill="white"/>',
             text(390, 20, "middle", "Rate of Rookery divided by the rate of the peer. Above 1, Rookery is faster.")]
    for tick in (2**power for power in range(low, high + 1)):
        parts.append(f'<path d="M{x(tick)} {top - 6}V{bottom}" stroke="{"black" if tick == 1 else "#ddd"}"/>')
        parts.append(text(x(tick), top - 12, "middle", f"{tick:g}"))
    for y, row, ratio in zip(range(top, bottom, 22), rows, ratios):
        colour, offset, anchor = ("#2b6cb0", 5, "start") if ratio >= 1 else ("#c05621", -5, "end")
        parts.append(text(10, y + 12, "start", row.name))
        parts.append(f'<path d="M{x(1)} {y + 8}H{x(ratio)}" stroke="{colour}" stroke-width="15"/>')
        parts.append(text(x(ratio) + offset, y + 12, anchor, f"{ratio:.2f}"))
    start = (f'<svg xmlns="http://www.w3.org/2000/svg" width="780" height="{bottom + 8}" '
             'font-family="sans-serif" font-size="13">')
    return "\n".join([start, *parts, "</svg>\n"])
