// The conditions of the cluster and other findings, each with a link to its subject.

import { h } from "./dom.js";
import * as format from "./format.js";

export const URGENCY = ["bad", "warn", "busy"];
export const byUrgency = ([one], [other]) => URGENCY.indexOf(one) - URGENCY.indexOf(other);

/** Returns what a user should know about a service, the most urgent first: each with its tone and its text. */
export function findings({ desired, healthy, rollout, problem, errors, alert }) {
  const why = problem ? `: ${problem}` : "";
  const isRolling = rollout?.state === "progressing";
  const found = [
    healthy < desired && !isRolling && [healthy ? "warn" : "bad", `has ${healthy} of ${format.count(desired, "replica")} healthy${why}`],
    errors >= 10 && ["bad", `has failed ${format.percent(errors / 1000)} of its requests in the last two minutes; check its logs`],
    alert && [alert === "page" ? "bad" : "warn", "is burning an SLO's error budget too fast"],
    isRolling && [rollout.paused ? "warn" : "busy", `is being rolled out${rollout.paused ? ", and paused" : ""}: ${rollout.message}`],
    rollout && !isRolling && ["warn", `${rollout.state === "failed" ? "has a failed rollout" : "is not at its desired revision"}: ${rollout.message}`],
  ];
  return found.filter(Boolean).sort(byUrgency);
}

/** Turns what a message has in backticks into code. */
const withCode = (text) => (typeof text === "string" ? text.split("`").map((part, at) => (at % 2 ? h("code", part) : part)) : text);

export const findingList = (found) =>
  h("ul.findings", found.map(([tone, ...text]) => h("li", h(`span.dot.${tone}`), text.flat(Infinity).map(withCode))));

/** Returns the name of what a condition is about, and the address of its page. */
function subjectOf({ subject }) {
  const [, object, rest] = subject.match(/^([a-z]+)\/(.*)/) ?? [];
  if (["service", "job", "node"].includes(object)) return [rest, `#/${object}/${rest}`];
  // The last part is the name of an objective, or the index of a replica. Without one, a volume is a job's or a shared one.
  const service = object === "objective" ? rest.replace(/\/[^/]*$/, "") : object === "volume" && rest.match(/^(.*)\/\d+$/)?.[1];
  return service ? [service, `#/service/${service}`] : [rest ?? subject, "#/activity"];
}

/** Returns a condition as a finding. The name of its subject is a link. */
export function conditionFinding(condition) {
  const { severity, message, hint } = condition;
  const [name, href] = subjectOf(condition);
  const link = h("a", { href }, name);
  // A link must not cut a command in two.
  const at = ` ${message.split("`")[0]} `.replace(/[:,]|\/\d+\b/g, (found) => " ".repeat(found.length)).indexOf(` ${name} `);
  const text = at < 0 ? [link, `: ${message}`] : [message.slice(0, at), link, message.slice(at + name.length)];
  return [severity === "page" ? "bad" : "warn", text, hint && `; ${hint}`];
}

/** Returns the findings of the conditions that are about `subject`, such as `node/n1`, or about a part of it. */
export const findingsAbout = (conditions, ...subjects) =>
  conditions.filter(({ subject }) => subjects.some((own) => `${subject}/`.startsWith(`${own}/`))).map(conditionFinding);
