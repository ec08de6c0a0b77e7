// Keeps a page up to date: reads it again and changes what differs, in place.
// Without this file all pages work; they show what was true when they were loaded.

let seconds = 2; // until the next update; the server makes it longer if many pages are open
const live = document.getElementById("live");
const liveness = document.getElementById("liveness");
const pauseButton = document.getElementById("pause");
const waiting = () => document.getElementById("waiting");
const oldWarning = document.getElementById("old");
// An update must not change a form, an error or a search in progress.
const keepsContent = Boolean(document.querySelector(".ask, [role=alert], [data-older]"));
let paused = false;
let takesNewRows = false;
let updatedAt = new Date();

const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const minute = new Intl.DateTimeFormat(undefined, { timeStyle: "short", hourCycle: "h23" });
const day = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const inZone = (at) => (at.toDateString() === new Date().toDateString() ? clock : day).format(at);
const withLocalTimes = (text) => text.replace(/(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d) UTC/g, (_, date, time) => inZone(new Date(`${date}T${time}Z`)));

/** Converts the times that the server wrote in UTC to the zone of the reader. */
export function localise(root) {
  for (const time of root.querySelectorAll("[datetime]")) {
    const at = new Date(time.getAttribute("datetime"));
    if (!Number.isNaN(at.getTime())) time.textContent = "short" in time.dataset ? minute.format(at) : inZone(at);
  }
  for (const element of root.querySelectorAll("[data-times]")) {
    if (element.title) element.title = withLocalTimes(element.title);
    else element.textContent = withLocalTimes(element.textContent);
  }
}

/** Adds a zone to a search that has a date or a time of day. The zone is part of the search, so
 * exports, bulk actions and links that are passed on all mean the same jobs. */
export function withZone(search, name = zone) {
  const terms = search.replace(/(error|tag|tenant|args\S*):(?:"[^"]*")+/g, "");
  const needsZone = /(^|\s)(after|before|since|changed):"?\d+[-:]/.test(terms) && !/(^|\s)tz:/.test(terms);
  return needsZone && zone !== "UTC" ? `${search.trim()} tz:${name}` : search;
}

const searchBox = document.querySelector(".search input");
searchBox.value = withZone(searchBox.value, "UTC"); // which is how the server has read this address
searchBox.form.addEventListener("submit", () => {
  searchBox.value = withZone(searchBox.value);
});

function morph(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeName !== fresh.nodeName) {
    old.replaceWith(fresh);
  } else if (old.nodeType !== Node.ELEMENT_NODE) {
    old.data = fresh.data;
  } else {
    for (const { name } of [...old.attributes]) {
      if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
    }
    for (const { name, value } of fresh.attributes) {
      if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    morphChildren(old, fresh);
  }
}

function morphChildren(old, fresh) {
  const byKey = new Map([...old.children].filter((each) => each.dataset.key).map((each) => [each.dataset.key, each]));
  let place = old.firstChild;
  for (const next of [...fresh.childNodes]) {
    const key = next.dataset?.key;
    const same = key ? byKey.get(key) : place && !place.dataset?.key && place.nodeName === next.nodeName ? place : null;
    if (!same) {
      old.insertBefore(next, place);
      continue;
    }
    if (same === place) place = place.nextSibling;
    else old.insertBefore(same, place);
    morph(same, next);
  }
  while (place) {
    const after = place.nextSibling;
    place.remove();
    place = after;
  }
}

/** New rows wait behind a button, so that nothing moves under the pointer. */
function hold(old, fresh) {
  if (!old || !fresh) return;
  const rows = new Map([...fresh.children].map((row) => [row.dataset.key, row]));
  const shown = new Set([...old.children].map((row) => row.dataset.key));
  const count = [...rows.keys()].filter((key) => !shown.has(key)).length;
  if (takesNewRows || !count) return;
  fresh.replaceChildren(...[...old.children].map((row) => rows.get(row.dataset.key) ?? row.cloneNode(true)));
  fresh.dataset.new = count;
  // A row that the server no longer lists stays as it was, so the list must keep its old moment.
  if ([...shown].some((key) => !rows.has(key))) fresh.closest("form").elements.at.value = old.closest("form").elements.at.value;
}

function announceNewRows() {
  const count = Number(document.querySelector("[data-hold]")?.dataset.new ?? 0);
  if (!waiting()) return;
  waiting().hidden = !count;
  waiting().firstElementChild.textContent = `Show ${count} new ${count === 1 ? "job" : "jobs"}`;
}

function showStatus(text, kind) {
  if (liveness.textContent !== text) liveness.textContent = text;
  live.className = `live ${kind}`;
  oldWarning.hidden = kind !== "lost";
  oldWarning.lastElementChild.textContent = `This page is out of date: it shows data from ${inZone(updatedAt)}. The dashboard or the cluster does not answer.`;
}

async function refresh() {
  try {
    const answer = await fetch(location.href, { headers: { "X-Live": "1" }, signal: AbortSignal.timeout(15000) });
    if (answer.redirected) return location.reload(); // the login has ended
    if (answer.status >= 500) throw new Error(answer.statusText);
    seconds = Number(answer.headers.get("X-Live")) || seconds;
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
    if (paused) return;
    localise(fresh);
    hold(document.querySelector('[data-hold=""]'), fresh.querySelector('[data-hold=""]'));
    for (const part of document.querySelectorAll("[data-live]")) {
      const next = fresh.querySelector(`[data-live="${part.dataset.live}"]`);
      if (next && !(keepsContent && part.dataset.live === "content")) morph(part, next);
    }
    announceNewRows();
    takesNewRows = false;
    updatedAt = new Date();
    showStatus("Live", "");
  } catch {
    showStatus(`Reconnecting, data from ${clock.format(updatedAt)}`, "lost");
  }
}

async function follow() {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
    if (!paused && !document.hidden) await refresh();
  }
}

/** Reloads the page "Temporarily unavailable" once its address works again. */
async function recover() {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
    const answer = await fetch(location.href, { headers: { "X-Live": "1" }, signal: AbortSignal.timeout(15000) }).catch(() => null);
    if (answer && answer.status < 500) return location.reload();
  }
}

pauseButton.addEventListener("click", () => {
  paused = !paused;
  pauseButton.textContent = paused ? "Resume updates" : "Stop updates";
  showStatus(paused ? `Stopped at ${clock.format(updatedAt)}` : "Live", paused ? "off" : "");
  if (!paused) refresh();
});

document.addEventListener("click", (event) => {
  if (!event.target.closest("#waiting")) return;
  takesNewRows = true;
  refresh();
});

/** "/" searches, J and K move through the jobs, "?" lists the keys. No single key changes a job. */
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, textarea, select")) return;
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector("input[type=search]").select();
  }
  if (event.key === "?" && !document.querySelector("dialog[open]")) document.getElementById("keys").showModal();
  const step = { j: 1, k: -1 }[event.key];
  const links = [...document.querySelectorAll(".jobs .call a")];
  if (step && links.length) links.at(Math.min(links.indexOf(document.activeElement) + step, links.length - 1))?.focus();
});

localise(document);
// On phones, the menu and the filters scroll sideways. Show the current item of each.
for (const row of document.querySelectorAll("nav, .sides aside")) {
  const current = row.querySelector("[aria-current]");
  if (current) row.scrollLeft = current.offsetLeft + (current.offsetWidth - row.clientWidth) / 2;
}
document.getElementById("zone").textContent = `Times in ${zone}`;
if (document.querySelector(".done")) { // another load does not say it again
  const shown = new URL(location.href);
  shown.searchParams.delete("done");
  shown.searchParams.delete("unchanged");
  history.replaceState(null, "", shown);
}
if (document.querySelector("nav .health")) {
  live.hidden = false;
  if (!keepsContent || document.querySelector("[data-live=usage]")) {
    follow();
  } else {
    pauseButton.hidden = true;
    showStatus(`Loaded at ${clock.format(updatedAt)}`, "off");
  }
}
if (document.getElementById("recovers")) recover();

/** Recordings can be dropped anywhere on the page of the fault timeline. */
const drop = document.getElementById("drop");
if (drop) {
  document.addEventListener("dragover", (event) => event.preventDefault());
  document.addEventListener("drop", (event) => {
    event.preventDefault();
    if (!event.dataTransfer.files.length) return;
    drop.querySelector("input").files = event.dataTransfer.files;
    drop.submit();
  });
}
