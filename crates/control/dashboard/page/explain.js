// Explains a replica's placement by charting the scheduler's scores.

import { call, servicePath } from "./api.js";
import { bar, h, nodeLink, table } from "./dom.js";
import * as format from "./format.js";

function scores(candidates) {
  const total = (score) => score.reduce((sum, part) => sum + part.points, 0);
  // Rules weigh very differently, so the bars are logarithmic.
  const length = (points) => Math.log1p(Math.abs(points) * 100);
  const largest = Math.max(...candidates.flatMap(({ score }) => [total(score), ...score.map((part) => part.points)]).map(length), 1e-9);
  const cell = (points, tone, fact) => [h("b", format.number(points || 0)), bar(length(points) / largest, points < 0 ? "warn" : tone), h("span.legend", fact)];
  const rules = [...new Set(candidates.flatMap(({ score }) => score.map((part) => part.rule)))];
  const rows = rules.map((rule) => [rule, ...candidates.map(({ score }, at) => {
    const part = score.find((one) => one.rule === rule);
    return part && cell(part.points, at ? "busy" : "good", part.fact);
  })]);
  rows.push([h("b", "Total"), ...candidates.map(({ score }, at) => cell(total(score), at ? "busy" : "good"))]);
  return h("div.scores",
    table("Scores", ["Rule", ...candidates.map(({ node }, at) => (at ? node : `${node} (here)`))], rows),
    h("p.legend", "Higher scores are better; orange bars are penalties. A running replica moves only for a clear gain."));
}

export async function explanation(service, index, signal) {
  const { replicas } = await call(`${servicePath(service)}/explain`, { signal });
  const found = replicas.find(({ explanation }) => explanation.replica === `${service}/${index}`);
  if (!found) return h("p.soft", "This replica is terminating.");
  const { assignment, score, alternatives, excluded } = found.explanation;
  return [
    h("h3", { tabindex: -1 }, `Why ${service}/${index} is on ${assignment?.node ?? "no node"}`),
    found.decided && h("p", `When it was placed: ${found.decided}`),
    assignment && scores([{ node: assignment.node, score }, ...alternatives]),
    excluded.length > 0 && table("Excluded nodes", ["Excluded by", "Nodes", "Suggested fix"], excluded.map(({ rule, nodes, examples, fix }) =>
      [rule, [examples.map((node, at) => [at > 0 && ", ", nodeLink(node)]), nodes > examples.length && ` and ${format.whole(nodes - examples.length)} more`], fix])),
  ];
}
