// Shows the logs, the jobs and the events.
import { byId, html, redraw, setText } from "./dom.js";

const TERM_COLORS = 4;
const FIRST_INDEX = 2; // entry 1 founds the cluster, and is never shown
const HEAD_PX = 72; // the widths of the logs' first column, and at least of each other column
const COLUMN_PX = 34;

export const timeText = (ms, view) => `${(ms / 1000).toFixed(view.election_ms < 1000 ? 3 : 1)} s`;

function logCell(entry, index) {
  if (!entry) return html("td");
  const unknown = entry.is_committed && !entry.is_known;
  const state = entry.is_committed ? `committed${unknown ? ", but this member does not know that" : ""}` : "not committed";
  const title = `Entry ${index}${entry.term && ` of term ${entry.term}`} ${entry.text}, and is ${state}`;
  const classes = `entry term-${entry.term % TERM_COLORS} ${entry.is_committed ? "committed" : ""} ${unknown ? "unknown" : ""}`;
  const mark = entry.mark ? html("b", {}, entry.mark) : "";
  return html("td", { title }, html("span", { class: classes }, html("small", {}, entry.term), mark));
}

/** Each column is one index. Narrow screens show fewer columns, which end at the newest entry. */
function logRows({ first, logs, ends, columns }) {
  const used = Math.max(...logs.map((log) => log.findLastIndex(Boolean) + 1));
  const from = Math.max(0, used - columns);
  const indexes = Array.from({ length: columns }, (_, column) => first + from + column);
  const heads = indexes.map((index) => html("th", { scope: "col" }, index));
  const cells = (log, end) =>
    end >= FIRST_INDEX && end < indexes[0]
      ? [html("td", { colspan: columns, class: "dim" }, `← ends at index ${end}`)]
      : indexes.map((index) => logCell(log[index - first], index));
  const row = (log, position) => html("tr", {}, html("th", { scope: "row" }, `Member ${position + 1}`), ...cells(log, ends[position]));
  return [html("thead", {}, html("tr", {}, html("th", {}, "Index"), ...heads)), html("tbody", {}, ...logs.map(row))];
}

function leaseCell(job) {
  if (job.lease_ms === undefined) return html("td");
  if (job.is_lease_paused) return html("td", { class: "lease dim" }, "paused");
  const share = job.lease_ms / job.lease_max_ms;
  const bar = html("span", { class: share < 0.4 ? "bar low" : "bar" }, html("i", { style: `width: ${100 * share}%` }));
  return html("td", { class: "lease" }, bar, `${(job.lease_ms / 1000).toFixed(1)} s`);
}

function jobRows(jobs) {
  if (!jobs.length) return [html("tr", {}, html("td", { colspan: 6, class: "dim" }, "No jobs yet."))];
  const runningFirst = (one, other) => ("lease_ms" in other) - ("lease_ms" in one);
  return jobs.toReversed().sort(runningFirst).map((job) => {
    const numbers = [job.deliveries, job.worker, job.token].map((number) => html("td", {}, number || "–"));
    const state = html("td", { "data-state": job.state }, job.state);
    return html("tr", {}, html("th", { scope: "row" }, job.name), state, ...numbers, leaseCell(job));
  });
}

function eventRows(events, view) {
  if (!events.length) return [html("li", { class: "dim" }, "Nothing has happened yet.")];
  const row = ({ at_ns, text, tone }) => html("li", { class: tone }, html("time", {}, timeText(at_ns / 1e6, view)), text);
  return events.toReversed().map(row);
}

export function showTables(view) {
  const logs = view.members.map((member) => member.log);
  const columns = Math.min(logs[0].length, Math.max(6, Math.floor((byId("logs").clientWidth - HEAD_PX) / COLUMN_PX)));
  const ends = view.members.map((member) => member.last_index);
  redraw(byId("logs"), { first: view.first_index, logs, ends, columns }, logRows);
  redraw(byId("jobs"), view.jobs, jobRows);
  setText(byId("left-out"), view.jobs_left_out ? `; ${view.jobs_left_out} older not shown` : "");
  redraw(byId("events"), view.events, (events) => eventRows(events, view));
}
