"""Draws the pictures in this directory from what real clusters do.

    python3 docs/img/draw.py

It needs `icefield` in PATH, and for the second picture what examples/notes needs. No other dev cluster may be running.
"""

import json
import shutil
import subprocess
import tempfile
import textwrap
import time
from html import escape
from pathlib import Path

HERE = Path(__file__).parent
EXAMPLES = HERE.parent.parent / "examples"

# Colours that read well on the card's own dark background, so that the page around it may be light or dark.
CARD, BORDER, BOX = "#0d1117", "#444c56", "#1c2129"
TEXT, FAINT, GREEN, BLUE, RED, AMBER = "#e6edf3", "#9da7b3", "#2ea043", "#388bfd", "#da3633", "#9e6a03"
WIDTH, MARGIN, LINE = 900, 24, 20
COLUMNS = 106  # characters of 8 pixels that fit between the margins


class Picture:
    """A card with a monospace font. `y` is where the next line goes."""

    def __init__(self, title):
        self.title, self.shapes, self.y = title, [], MARGIN + 14

    def text(self, x, y, text, fill=TEXT, **more):
        options = "".join(f' {name.replace("_", "-")}="{value}"' for name, value in more.items())
        self.shapes.append(f'<text x="{x:g}" y="{y:g}" fill="{fill}"{options} xml:space="preserve">{escape(text)}</text>')

    def box(self, x, y, width, height, fill, stroke="none", dash="none"):
        self.shapes.append(
            f'<rect x="{x:g}" y="{y:g}" width="{width:g}" height="{height:g}" rx="5" fill="{fill}" stroke="{stroke}"'
            f' stroke-dasharray="{dash}"/>'
        )

    def command(self, *arguments):
        self.text(MARGIN, self.y, "$", FAINT)
        self.text(MARGIN + 16, self.y, " ".join(["icefield", *arguments]), font_weight="bold")
        self.y += LINE

    def events(self, arguments, output):
        """Writes an `icefield events` with its output, and breaks long lines."""
        self.command(*arguments)
        for line in output.splitlines():
            moment, subject, message = (part.strip() for part in line.split("  ", 2))
            self.text(MARGIN, self.y, moment, FAINT)
            self.text(MARGIN + 112, self.y, subject, BLUE)
            for part in textwrap.wrap(message, COLUMNS - 27):
                self.text(MARGIN + 216, self.y, part)
                self.y += LINE

    def save(self, name):
        height = self.y + MARGIN - 14
        (HERE / name).write_text(
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height:g}" width="{WIDTH}" height="{height:g}"\n'
            ' font-family="ui-monospace, SFMono-Regular, Menlo, Consolas, \'DejaVu Sans Mono\', monospace" font-size="13">\n'
            f"<title>{escape(self.title)}</title>\n"
            f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1:g}" rx="8" fill="{CARD}" stroke="{BORDER}"/>\n'
            + "\n".join(self.shapes)
            + "\n</svg>\n",
            encoding="utf-8",
        )


def icefield(*arguments):
    return subprocess.run(["icefield", *arguments], check=True, text=True, capture_output=True).stdout


def replicas(service):
    """The replicas of a service by name, as `icefield status` shows them."""
    services = json.loads(icefield("status", "--json"))["services"]
    (found,) = (each for each in services if each["name"] == service)
    return {f"{service}/{each['index']}": each for each in found["replicas"]}


def draw_nodes(picture, label, running, moved, lost=None):
    """A row of machines with what runs on each."""
    picture.text(MARGIN, picture.y + 34, label, FAINT)
    places = {}
    for column, node in enumerate(["node-a", "node-b", "node-c"]):
        x = 150 + column * 246
        picture.box(x, picture.y, 232, 62, BOX, RED if node == lost else BORDER, "5 4" if node == lost else "none")
        picture.text(x + 12, picture.y + 20, node + (" lost" if node == lost else ""), RED if node == lost else TEXT)
        here = sorted((name for name in running if running[name]["node"] == node), key=lambda name: (name == moved, name))
        for number, name in enumerate(here):
            left = x + 12 + number * 70
            picture.box(left, picture.y + 30, 62, 22, BLUE if name == moved else GREEN)
            picture.text(left + 11, picture.y + 45, name, "#ffffff")
            places[name] = (left + 31, picture.y + 41)
    picture.y += 62
    return places


def draw_dead_machine():
    """Cuts the power of one of three machines."""
    newest = ["events", "-n", "2"]
    icefield("dev", str(EXAMPLES / "hello"), "--detach")
    try:
        before = replicas("web")
        began = time.monotonic()
        icefield("dev", "kill-node", "node-b")
        while True:
            after = replicas("web")
            if all(each["state"] == "healthy" and each["node"] != "node-b" for each in after.values()):
                break
            time.sleep(0.02)
        took = time.monotonic() - began
        happened = icefield(*newest)
    finally:
        icefield("dev", "--stop")
    picture = Picture("A machine dies. Seconds later its program runs on another one.")
    picture.command("dev", "kill-node", "node-b")
    start = draw_nodes(picture, "before", before, "web/1")["web/1"]
    picture.y += 34
    end = draw_nodes(picture, f"{took:.1f} s later", after, "web/1", lost="node-b")["web/1"]
    (x1, y1), (x2, y2) = start, end
    picture.shapes.append(
        f'<path d="M{x1:g} {y1 + 11:g} C{x1:g} {y1 + 60:g} {x2:g} {y2 - 60:g} {x2:g} {y2 - 15:g}" fill="none"'
        f' stroke="{BLUE}" stroke-width="2"/><path d="M{x2 - 5:g} {y2 - 19:g} l5 8 l5 -8 z" fill="{BLUE}"/>'
    )
    picture.y += 34
    picture.events(newest, happened)
    picture.save("machine-dies.svg")


def watch(service, until):
    """Yields the time and the replicas of a service, several times a second, until an event has the text."""
    began = time.monotonic()
    while True:
        yield time.monotonic() - began, replicas(service)
        if until in icefield("events", "-n", "3"):
            yield time.monotonic() - began, replicas(service)
            return
        time.sleep(0.05)


def draw_bad_release():
    """Breaks a query of examples/notes."""
    rollouts = ["events", "--kind", "rollout", "-n", "2"]
    with tempfile.TemporaryDirectory() as directory:
        app = Path(directory) / "notes"
        shutil.copytree(EXAMPLES / "notes", app)
        icefield("dev", str(app), "--detach")
        try:
            good = replicas("web")["web/0"]["revision"]
            program = app / "web.py"
            program.write_text(program.read_text().replace("SELECT text", "SELECT txt"))
            samples = list(watch("web", until="rolled back"))
            happened = icefield(*rollouts)
        finally:
            icefield("dev", "--stop")
    picture = Picture("A release with a mistake is tried on an extra replica, and rolled back. The others serve all the time.")
    picture.text(MARGIN, picture.y, "web.py now has a mistake: SELECT txt FROM notes")
    picture.y += LINE
    length = samples[-1][0]
    scale = (WIDTH - 2 * MARGIN - 60) / length

    def at(moment):
        return MARGIN + 60 + moment * scale

    for name in sorted({name for _, running in samples for name in running}):
        picture.text(MARGIN, picture.y + 17, name)
        pieces = []  # [kind, begin, end]
        for moment, running in samples:
            replica = running.get(name)
            if replica is None:
                continue
            kind = "new" if replica["revision"] != good else "old" if replica["state"] == "healthy" else replica["state"]
            if not pieces or pieces[-1][0] != kind:
                pieces.append([kind, pieces[-1][2] if pieces else moment, moment])
            pieces[-1][2] = moment
        for kind, begin, end in pieces:
            known = {"old": (GREEN, "old release"), "new": (RED, "new release: GET / answers 500")}
            colour, words = known.get(kind, (AMBER, kind))
            picture.box(at(begin), picture.y, max((end - begin) * scale - 2, 2), 26, colour)
            if (end - begin) * scale > 8 * len(words) + 16:
                picture.text(at(begin) + 10, picture.y + 17, words, "#ffffff")
        picture.y += 32
    for second in range(0, int(length) + 1, 5):
        picture.text(at(second), picture.y + 10, f"{second} s", FAINT)
    picture.y += 44
    picture.events(rollouts, happened)
    picture.save("bad-release.svg")


if __name__ == "__main__":
    draw_dead_machine()
    draw_bad_release()
