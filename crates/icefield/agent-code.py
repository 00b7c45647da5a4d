#!/usr/bin/env python3
"""Writes agent-code.ld: the functions that the running agents of a program spend their time in.

Usage, as root: agent-code.py target/dist/icefield

It samples those agents for two minutes, and needs `perf` and `nm`. See "Generated files" in CONTRIBUTING.md.
"""

import re
import sys
import tempfile
from collections import Counter
from pathlib import Path
from subprocess import check_output

# Some work is done only once a minute.
SECONDS = 120
# All copies of a generic function have the same name. If they have more bytes than this together, they stay where they are.
MOST_BYTES = 32 << 10


def agents_of(program):
    """Yields the process ids of the agents that run this program."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if (process / "exe").samefile(program) and (process / "cmdline").read_bytes().split(b"\0")[1:2] == [b"agent"]:
                yield process.name
        except OSError:
            continue


def pattern_of(symbol):
    """Replaces the hash at the end of a symbol with a wildcard, because it changes with each version."""
    return re.sub(r"17h[0-9a-f]{16}E.*", "17h*", symbol)


def count_samples(pids):
    """Returns the number of samples for each pattern."""
    with tempfile.TemporaryDirectory() as folder:
        data = f"{folder}/samples"
        check_output(["perf", "record", "-q", "-o", data, "-F", "50000", "-p", ",".join(pids), "--", "sleep", str(SECONDS)])
        lines = check_output(["perf", "script", "-i", data, "--no-demangle", "-F", "ip,sym"], text=True).splitlines()
    return Counter(pattern_of(line.split()[-1]) for line in lines)


def measure_functions(program):
    """Returns the bytes and the number of the program's functions for each pattern."""
    sizes, copies = Counter(), Counter()
    for size, symbol in re.findall(r"^\w+ (\w+) [tT] (\S+)$", check_output(["nm", "-S", program], text=True), re.MULTILINE):
        sizes[pattern_of(symbol)] += int(size, 16)
        copies[pattern_of(symbol)] += 1
    return sizes, copies


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    program = sys.argv[1]
    pids = list(agents_of(program))
    if not pids:
        sys.exit(f"no agent of {program} is running")
    samples = count_samples(pids)
    sizes, copies = measure_functions(program)
    patterns = [pattern for pattern in samples if sizes[pattern] and (copies[pattern] == 1 or sizes[pattern] <= MOST_BYTES)]
    patterns.sort(key=lambda pattern: samples[pattern] / sizes[pattern], reverse=True)
    Path(__file__).with_suffix(".ld").write_text(
        "/* Written by agent-code.py; build.rs says why. A function that no longer exists is ignored. */\n"
        "SECTIONS { .text.agent : {\n"
        + "".join(f"*(.text.{pattern})\n" for pattern in patterns)
        + "} } INSERT BEFORE .text;\n"
    )
    print(f"{len(patterns)} functions of {len(pids)} agents, {sum(map(sizes.get, patterns)) >> 10} KiB")


main()
