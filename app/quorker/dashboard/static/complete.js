// Completes what is typed into the search box: first the name of a term, then its value, with the
// number of jobs that have it among the matches of the other terms.

import { withZone } from "./live.js";

const NAMES = {
  state: "failed, retrying, scheduled, …",
  task: "name, or a pattern: send_*",
  queue: "name of the queue",
  tag: "one of the job's tags",
  tenant: "the job's tenant",
  error: "part of the last error",
  "args.": "an argument: args.user.id:42",
  after: "enqueued after: 2h, 13:30, 2026-12-09",
  before: "enqueued before",
  changed: "changed after",
  exception: "the exact type of the last error",
  longer: "in its state for at least: 10m",
  tz: "zone of the times: Europe/Berlin",
};
const COUNTED = ["state", "task", "queue", "tag", "error", "exception"];
const VALUES = 10;
const WAIT_MS = 120;

const box = document.querySelector(".search input");
const list = document.createElement("ul");
let chosen = -1;
let typed = 0;

Object.assign(list, { id: "complete", className: "complete", role: "listbox", hidden: true });
list.setAttribute("aria-label", "Completions");
const announcement = document.createElement("span");
announcement.className = "spoken";
announcement.setAttribute("role", "status");
box.after(list, announcement);
for (const [name, value] of Object.entries({
  role: "combobox",
  "aria-autocomplete": "list",
  "aria-controls": list.id,
  "aria-expanded": "false",
})) box.setAttribute(name, value);

/** The term at the cursor, and the text around it. */
function term() {
  const before = box.value.slice(0, box.selectionStart);
  const start = before.match(/(?:[^\s"]|"[^"]*"?)*$/).index;
  const [, name, part] = before.slice(start).match(/^(?:([a-z]+):)?"?(.*)$/is);
  return { name, part, before: box.value.slice(0, start), after: box.value.slice(box.selectionStart) };
}

async function values({ name, part, before, after }) {
  const address = new URL("api/v1/counts", box.form.action);
  // Errors are counted by their type, which only the term `exception` selects exactly.
  const [by, exact] = ["error", "exception"].includes(name) ? ["error", "exception"] : [name, name];
  address.search = new URLSearchParams({ by, part, q: withZone(`${before} ${after}`.trim()) });
  const answer = await fetch(address);
  if (!answer.ok) return [];
  const found = await answer.json();
  const more = found.is_complete ? "" : "+"; // only the newest jobs were counted
  return found.counts.slice(0, VALUES).map(({ value, jobs }) => {
    const shown = name === "state" ? value.toLowerCase() : value;
    const written = /[\s"]/.test(shown) ? `"${shown.replaceAll('"', '""')}"` : shown;
    return { text: `${exact}:${written} `, shown, about: jobs.toLocaleString("en") + more };
  });
}

function names({ part }) {
  const fitting = Object.entries(NAMES).filter(([name]) => name.startsWith(part.toLowerCase()));
  return fitting.map(([name, about]) => ({ text: name.endsWith(".") ? name : `${name}:`, shown: name, about }));
}

function close() {
  list.hidden = true;
  chosen = -1;
  box.setAttribute("aria-expanded", "false");
  box.removeAttribute("aria-activedescendant");
}

function show(offers) {
  close();
  announcement.textContent = offers.length ? `${offers.length} completions` : "";
  list.replaceChildren(...offers.map(({ text, shown, about }, place) => {
    const item = document.createElement("li");
    Object.assign(item, { id: `complete-${place}`, role: "option", textContent: shown });
    item.setAttribute("aria-selected", "false");
    item.dataset.text = text;
    const note = document.createElement("span");
    note.textContent = about;
    item.append(" ", note);
    return item;
  }));
  list.hidden = !offers.length;
  box.setAttribute("aria-expanded", String(!list.hidden));
}

function choose(place) {
  const items = [...list.children];
  chosen = (place + items.length) % items.length;
  items.forEach((item, each) => item.setAttribute("aria-selected", String(each === chosen)));
  box.setAttribute("aria-activedescendant", items[chosen].id);
}

function accept(item) {
  const { before, after } = term();
  box.value = before + item.dataset.text + after.trimStart();
  const end = before.length + item.dataset.text.length;
  box.setSelectionRange(end, end);
  box.focus();
  offer();
}

async function offer() {
  const mine = ++typed;
  await new Promise((resolve) => setTimeout(resolve, WAIT_MS));
  if (mine !== typed) return;
  const at = term();
  const offers = !at.name ? names(at) : COUNTED.includes(at.name) ? await values(at).catch(() => []) : [];
  if (mine === typed && document.activeElement === box) show(offers);
}

box.addEventListener("input", offer);
box.addEventListener("focus", offer);
box.addEventListener("blur", () => {
  typed++;
  close();
});
box.form.addEventListener("submit", () => typed++);
list.addEventListener("mousedown", (event) => {
  event.preventDefault(); // the box keeps the focus
  const item = event.target.closest("li");
  if (item) accept(item);
});
box.addEventListener("keydown", (event) => {
  if (list.hidden) {
    if (event.key === "ArrowDown") offer();
    return;
  }
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) choose(chosen < 0 && step < 0 ? -1 : chosen + step);
  else if (event.key === "Escape") close();
  else if (event.key === "Enter" && chosen >= 0) accept(list.children[chosen]);
  else if (event.key === "Tab" && !event.shiftKey && chosen >= 0) accept(list.children[chosen]);
  else return;
  event.preventDefault();
});
