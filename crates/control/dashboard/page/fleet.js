// The fleet map: a card for each node of a small one, and a square for each node of a large one.

import { live, watch } from "./api.js";
import { bar, card, fill, h, pill, tone } from "./dom.js";
import * as format from "./format.js";

/** The maximum number of node cards, and of replica dots per node. */
const [CARDS, DOTS] = [36, 40];
const byName = new Intl.Collator("en", { numeric: true }).compare;

const replicaCounts = (node) => Object.entries(node.replicas).map(([state, count]) => `${count} ${state}`).join(", ") || "no replicas";

/** Returns the tone of what is worst about a node, or null if all is well. */
function worstTone(node) {
  const tones = [node.state, ...Object.keys(node.replicas)].map(tone);
  return ["bad", "warn", "soft", "busy"].find((one) => tones.includes(one)) ?? null;
}

/** Returns the zones in order, each with the names of its nodes. */
function zones(names) {
  const grouped = Map.groupBy(names, (name) => live.nodes.get(name).zone ?? "");
  // With a label for each node, there would be nothing but headings.
  if (grouped.size > 24) return [[`${grouped.size} zones`, names]];
  return [...grouped].sort(([one], [other]) => byName(one, other)).map(([zone, own]) => [zone ? `Zone ${zone}` : "No zone", own]);
}

function nodeCard(name) {
  const node = live.nodes.get(name);
  const states = Object.entries(node.replicas).sort(([one], [other]) => (one === "healthy") - (other === "healthy"));
  const dots = states.flatMap(([state, count]) => Array(Math.min(count, DOTS)).fill(state)).slice(0, DOTS);
  const use = (label, at) => {
    const used = node.load?.[at];
    return [h("span", label), bar((used ?? 0) / 100, used > 90 ? "bad" : "busy", node.reserved[at] / 100), h("span", used == null ? "–" : `${used}%`)];
  };
  return h("a.node.card.stack", { href: `#/node/${name}` },
    h("span.row.apart", h("b", name), node.state !== "ready" && pill(node.state)),
    h("span.dots", { role: "img", "aria-label": replicaCounts(node), title: replicaCounts(node) }, dots.map((state) => h(`span.dot.${tone(state)}`))),
    h("span.bars", use("CPU", 0), use("Mem", 1)));
}

/** Creates the picture of a large fleet. Returns its elements, and the function that draws it. */
function squares() {
  const described = h("p.legend", { "aria-live": "polite" }, "Point at a node, or choose one with the arrow keys.");
  const swatches = ["busy", "good", "warn", "bad", "soft"].map((name) => h(`span.${name}`));
  let [cells, size, columns, chosen, shown] = [[], 0, 0, -1, []];
  const choose = (at) => {
    if (!cells[at] || at === chosen) return;
    chosen = at;
    const node = live.nodes.get(cells[at].name);
    const load = node?.load ? `; CPU ${node.load[0]}%, memory ${node.load[1]}%` : "";
    fill(described, h("b", cells[at].name), node && ` is ${node.state}: ${replicaCounts(node)}${load}`);
    draw(shown);
  };
  const point = ({ offsetX: x, offsetY: y }) => choose(cells.findIndex((cell) => x >= cell.x && x < cell.x + size && y >= cell.y && y < cell.y + size));
  const open = () => cells[chosen] && (location.hash = `#/node/${cells[chosen].name}`);
  const press = (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[event.key];
    if (step) (event.preventDefault(), choose(Math.min(Math.max(chosen + step, 0), cells.length - 1)));
    if (event.key === "Enter") open();
  };
  const canvas = h("canvas", { tabindex: 0, role: "application", onpointermove: point, onclick: (event) => (point(event), open()), onkeydown: press });

  function draw(names) {
    shown = names;
    const [width, all] = [canvas.clientWidth, zones(names)];
    size = Math.min(Math.max(Math.floor(Math.sqrt((width * 380) / names.length)), 5), 34);
    columns = Math.max(Math.floor(width / size), 1);
    const heights = all.map(([, own]) => 28 + Math.ceil(own.length / columns) * size);
    const height = heights.reduce((sum, one) => sum + one, 0);
    Object.assign(canvas, { width: width * devicePixelRatio, height: height * devicePixelRatio });
    canvas.setAttribute("aria-label", `${format.count(names.length, "node")}; the arrow keys choose one, and Enter opens it`);
    const colours = Object.fromEntries(swatches.map((swatch) => [swatch.className, getComputedStyle(swatch).color]));
    const context = canvas.getContext("2d");
    context.scale(devicePixelRatio, devicePixelRatio);
    context.font = `600 13px ${getComputedStyle(canvas).fontFamily}`;
    cells = [];
    let top = 0;
    all.forEach(([zone, own], at) => {
      const unsettled = own.filter((name) => worstTone(live.nodes.get(name))).length;
      Object.assign(context, { globalAlpha: 1, fillStyle: colours.soft });
      context.fillText(`${zone} · ${format.count(own.length, "node")}${unsettled ? ` · ${format.whole(unsettled)} unhealthy or changing` : ""}`, 0, top + 20);
      own.forEach((name, place) => {
        const cell = { name, x: (place % columns) * size, y: top + 28 + Math.floor(place / columns) * size };
        const node = live.nodes.get(name);
        const [worst, load] = [worstTone(node), Math.max(...(node.load ?? node.reserved).slice(0, 2))];
        // Unhealthy nodes also differ in shape, for colour-blind users.
        const inset = worst ? 0 : size > 8 ? 2 : 1;
        Object.assign(context, { fillStyle: colours[worst ?? "good"], globalAlpha: worst ? 1 : 0.2 + Math.min(load / 100, 1) * 0.8 });
        context.fillRect(cell.x, cell.y, size - inset, size - inset);
        cells.push(cell);
      });
      top += heights[at];
    });
    Object.assign(context, { globalAlpha: 1, lineWidth: 2, strokeStyle: getComputedStyle(canvas).color });
    if (cells[chosen]) context.strokeRect(cells[chosen].x - 1, cells[chosen].y - 1, size, size);
  }
  return [h("div.stack.tight", canvas, described, h("span.unseen", swatches)), draw];
}

export function fleet(signal) {
  const [body, legend, [picture, draw]] = [h("div.stack"), h("p.legend.row"), squares()];
  const cards = h("div.zones");
  const filter = h("input", { type: "search", placeholder: "Name, zone or state", "aria-label": "Filter nodes", oninput: () => render() });
  let sorted = [];
  function render() {
    if (sorted.length !== live.nodes.size || !sorted.every((name) => live.nodes.has(name))) sorted = [...live.nodes.keys()].sort(byName);
    const wanted = filter.value.trim().toLowerCase();
    const words = (name, node) => [name, node.zone, node.state, ...Object.keys(node.replicas)].join(" ").toLowerCase();
    const names = wanted ? sorted.filter((name) => words(name, live.nodes.get(name)).includes(wanted)) : sorted;
    const shown = names.length > CARDS ? picture : cards;
    if (body.firstChild !== shown) body.replaceChildren(shown);
    filter.hidden = sorted.length <= CARDS / 3;
    if (shown === picture) draw(names);
    else fill(cards, zones(names).map(([zone, own]) => h("div.zone.stack.tight", h("h3", zone), h("div.nodes", own.map(nodeCard)))));
    const load = shown === picture ? "Deeper green means higher load." : "Each dot is a replica. Solid bars show usage, pale bars reservations.";
    fill(legend, names.length ? [pill("healthy"), pill("starting"), pill("pending"), pill("failed"), load] : "No matching nodes.");
  }
  // The picture needs its width, so it is drawn once it is on the page.
  queueMicrotask(() => watch(signal, render));
  addEventListener("resize", render, { signal });
  return card("Fleet", filter, body, legend);
}
