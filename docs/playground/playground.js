// Connects the page to `PlaygroundPage` of quorker_sim.experiments.playground.page, which runs in Pyodide.
// Python decides everything. This file keeps the real time, and passes on clicks and keys.
import { keepBookmark, resumingRequest, updateLinksAround } from "./bookmarks.js";
import { ClusterDrawing } from "./cluster.js";
import { byId, html, redraw, setText } from "./dom.js";
import { showIntro } from "./intro.js";
import { showTables, timeText } from "./tables.js";

const FRAME_MS_MAX = 100; // a slow device plays more slowly, instead of skipping ahead
const PREVIEWS_PER_ELECTION = 20;
const BOOKMARK_MS = 400; // browsers limit how often a page may change its history
const actionButtons = [...document.querySelectorAll("[data-verbs]")];

const page = await loadPage();
const menu = JSON.parse(page.answer('["menu"]')).result;
let view;
let drawing;
let previews = []; // earlier views, which show at once while the visitor drags the timeline
let selected = 1;
let chosen; // the number of a message
let isPlaying = false;
let shownHash; // differs from the address after a navigation, until its event has come
let isBookmarkOld = false;
let isAddressOld = false;

/** Pyodide streams its WebAssembly, which fails unless the server names the right media type. It
 * then only logs the error, and never finishes loading. So read the bytes, and report any error. */
function loadWithoutStreaming(loadPyodide) {
  return new Promise((resolve, reject) => {
    WebAssembly.instantiateStreaming = (response, imports) => {
      const bytes = Promise.resolve(response).then((each) => each.arrayBuffer());
      const loaded = bytes.then((each) => WebAssembly.instantiate(each, imports));
      loaded.catch(reject);
      return loaded;
    };
    loadPyodide().then(resolve, reject);
  });
}

async function loadPage() {
  try {
    const { loadPyodide } = await import("./runtime/pyodide.mjs");
    const [python, packages] = await Promise.all([loadWithoutStreaming(loadPyodide), fetch("runtime/packages.zip")]);
    python.unpackArchive(await packages.arrayBuffer(), "zip");
    return python.pyimport("quorker_sim.experiments.playground.page").PlaygroundPage();
  } catch (error) {
    byId("loading").textContent = "Python could not be loaded. Reload the page, or start it with “make playground”.";
    throw error;
  }
}

function showError(text = "") {
  Object.assign(byId("error"), { textContent: text, hidden: !text });
  if (!text) return;
  isPlaying = false;
  byId("error").scrollIntoView({ block: "nearest" });
}

/** Call a method of `PlaygroundPage`, show the new view, and return the method's result. */
function ask(...request) {
  const answer = JSON.parse(page.answer(JSON.stringify(request)));
  if (answer.error || (request[0] !== "play" && request[0] !== "catch_up")) showError(answer.error);
  const before = view;
  view = answer.view;
  if (view.session !== before?.session) beginSession();
  if (view.session !== before?.session || view.lesson?.position !== before.lesson?.position) selected = view.lesson?.member || selected;
  if (view.is_over || (view.lesson?.outcome && !before?.lesson?.outcome && view.lesson.is_guided)) isPlaying = false;
  const changedMs = ["act", "drop"].includes(request[0]) ? answer.result : null;
  if (changedMs != null) noteAction(changedMs);
  if (view.lesson) previews = previews.filter((each) => each.now_ms < wantedMs());
  isBookmarkOld = !answer.error;
  const isNew = !previews.length || view.now_ms >= previews.at(-1).now_ms + view.election_ms / PREVIEWS_PER_ELECTION;
  if (isNew && !isBehind()) previews.push(view);
  show(view);
  return answer.result;
}

/** Forget the history that an action has replaced. An action that completes a lesson's step starts it. */
function noteAction(changedMs) {
  previews = previews.filter((each) => each.now_ms < changedMs);
  isAddressOld = true;
  if (view.lesson?.is_guided && view.lesson.is_running) isPlaying = true;
}

// A rewind runs the session again from its start. Python does that in small parts, one in each frame.
function isBehind() {
  return view.goal_ms !== null;
}

function wantedMs() {
  return view.goal_ms ?? view.now_ms;
}

function previewAt(ms) {
  return previews.findLast((each) => each.now_ms <= ms);
}

function beginSession() {
  drawing = new ClusterDrawing(byId("cluster"), view, select, toggleLink, choose);
  previews = [];
  selected = 1;
  markMenu();
  isPlaying = !view.lesson && !wantedMs() && !matchMedia("(prefers-reduced-motion: reduce)").matches;
}

// ---------------------------------------------------------------------- showing

function verdictOf({ violation, is_over, scenario }) {
  if (violation) return violation;
  if (!is_over) return "All guarantees hold.";
  return `All guarantees held. ${scenario ? "The scenario's faults are" : "This session is"} over.`;
}

/** Return the verb that a button performs now. */
function verbOf(button, { members }) {
  return button.dataset.verbs.split(" ").find((verb) => members[selected - 1].can.includes(verb));
}

/** List the messages in flight while time stands still, and return the number of the one to mark. */
function showMessages({ messages, is_over, lesson }, isStill) {
  const listed = isStill ? messages.filter((each) => !each.is_lost) : [];
  const empty = isStill ? "None is in flight. Step to the next one." : "Pause, or click a message.";
  const options = listed.map(({ number, from, to, text }) => [number, `${from} → ${to}: ${text}`]);
  redraw(byId("message"), options.length ? options : [["", empty]], (rows) => rows.map(([value, text]) => html("option", { value }, text)));
  const number = (listed.find((each) => each.number === chosen) ?? listed[0])?.number;
  byId("message").value = number ?? "";
  byId("drop").setAttribute("aria-disabled", !listed.length || is_over);
  return lesson && number !== chosen ? undefined : number;
}

/** Show a view. Until a replay has caught up, the closest preview stands in for the current view. */
function show(wanted) {
  const isReplaying = wanted === view && isBehind();
  const shown = (isReplaying && previewAt(view.goal_ms)) || wanted;
  showIntro(shown, followingLesson(), isPlaying);
  showTables(shown);
  const isStopped = shown.is_over || shown.is_waiting || isReplaying;
  drawing.show(shown, selected, showMessages(shown, isStopped || !isPlaying));
  if (isReplaying) byId("drop").setAttribute("aria-disabled", true);
  setText(byId("state"), shown.members[selected - 1].state);
  setText(byId("headline"), shown.violation || isReplaying ? "" : shown.headline);
  setText(byId("verdict"), isReplaying ? `Replaying the session to ${timeText(view.goal_ms, view)}…` : verdictOf(shown));
  byId("verdict").className = shown.violation && !isReplaying ? "bad" : "";
  setText(byId("selected"), `Member ${selected}`);
  for (const button of actionButtons) {
    const verb = verbOf(button, shown);
    button.dataset.label ??= button.textContent;
    setText(button, verb && verb === button.dataset.verbs.split(" ")[1] ? button.dataset.undo : button.dataset.label);
    button.setAttribute("aria-disabled", !verb || isReplaying);
  }
  setText(byId("play"), isPlaying && !isStopped ? "Pause" : "Play");
  for (const id of ["play", "step"]) byId(id).setAttribute("aria-disabled", isStopped);
  byId("open-share").setAttribute("aria-disabled", isReplaying);
  byId("back").setAttribute("aria-disabled", !wantedMs());
  setText(byId("now"), isReplaying ? `${Math.floor((100 * view.now_ms) / view.goal_ms)}%` : timeText(shown.now_ms, shown));
  if (wanted !== view) return;
  Object.assign(byId("timeline"), { max: view.reached_ms, value: wantedMs(), ariaValueText: timeText(wantedMs(), view) });
}

// ---------------------------------------------------------------------- actions and time

function select(id) {
  if (id <= view.members.length) selected = id;
  show(view);
}

function choose(number) {
  chosen = number;
  setPlaying(false);
}

function toggleLink(position) {
  const { ends, can } = view.links[position];
  ask("act", can.includes("heal") ? "heal" : "cut", ...ends);
}

function setPlaying(wanted) {
  isPlaying = wanted && !view.is_over;
  isBookmarkOld = true;
  show(view);
}

function pauseAnd(...request) {
  isPlaying = false;
  return ask(...request);
}

let lastFrameMs = 0;
let lastBookmarkMs = 0;
function frame(nowMs) {
  const elapsedMs = Math.min(FRAME_MS_MAX, nowMs - lastFrameMs);
  lastFrameMs = nowMs;
  requestAnimationFrame(frame);
  if (isBookmarkOld && nowMs - lastBookmarkMs >= BOOKMARK_MS) {
    lastBookmarkMs = nowMs;
    remember();
  }
  if (byId("timeline").matches(":active")) return; // the visitor is choosing another time
  if (isBehind()) ask("catch_up");
  else if (isPlaying && !view.is_waiting) ask("play", elapsedMs * byId("speed").value);
}

for (const button of actionButtons) button.onclick = () => ask("act", verbOf(button, view) ?? "", selected);
byId("message").onchange = ({ target }) => choose(Number(target.value));
byId("drop").onclick = () => byId("message").value && ask("drop", Number(byId("message").value));
byId("play").onclick = () => setPlaying(!isPlaying);
byId("step").onclick = () => pauseAnd("step");
byId("back").onclick = () => pauseAnd("seek", wantedMs() - Math.ceil(view.election_ms / 3));
byId("timeline").onchange = ({ target }) => pauseAnd("seek", Number(target.value));
byId("timeline").oninput = ({ target }) => {
  isPlaying = false;
  const preview = previewAt(target.value);
  if (preview) show({ ...preview });
};

const KEYS = { p: "#play", ".": "#step", ",": "#back", d: "#drop", e: "[data-verbs=enqueue]", h: "[data-verbs=heal-all]" };
document.onkeydown = (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("dialog")) return;
  if (/^[1-9]$/.test(event.key) && !event.target.closest("select")) select(Number(event.key));
  else if (event.key.toLowerCase() in KEYS) document.querySelector(KEYS[event.key.toLowerCase()]).click();
};
onresize = () => show(view);

function showFailure(error) {
  byId("setup").close();
  const lastLine = String(error).trim().split("\n").at(-1);
  showError(`The playground has failed: ${lastLine}. The browser's console has the details. Start a new session.`);
}
onerror = showFailure;
onunhandledrejection = ({ reason }) => showFailure(reason); // A file is loaded in an async function.

// ---------------------------------------------------------------------- lessons and sessions

const lessonName = () => view.lesson?.name;

function followingLesson() {
  return menu.lessons[menu.lessons.findIndex(({ name }) => name === lessonName()) + 1];
}

function markMenu() {
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === (view.lesson ? `#lesson=${lessonName()}` : "#play") ? "page" : null;
    if (link.ariaCurrent) link.closest("nav").scrollLeft = link.offsetLeft - 100;
  }
}

/** Keep the session for a reload and for Back. The address does not follow the running time,
 * because browsers list each address in their history. */
function remember() {
  if (location.hash !== shownHash) return;
  const { address, link, request } = JSON.parse(page.answer('["bookmark"]')).result;
  const isPaused = !isPlaying && wantedMs() > 0;
  keepBookmark(request, isAddressOld || isPaused ? address : location.href);
  updateLinksAround(link);
  shownHash = location.hash;
  isBookmarkOld = false;
  isAddressOld = false;
}

function requestOfAddress() {
  const given = new URLSearchParams(location.hash.slice(1));
  if (given.has("session")) return ["open_link", given.get("session")];
  if (!given.has("lesson")) return ["start"];
  return ["start_lesson", given.get("lesson"), given.get("safeguard") !== "off", Number.parseInt(given.get("done")) || 0];
}

function openAddress() {
  shownHash = location.hash;
  isAddressOld = false;
  ask(...(resumingRequest() ?? requestOfAddress()));
}

/** Begin a session in the place of the current one. */
function startOwn(...request) {
  byId("setup").close();
  ask(...request);
  if (!byId("error").hidden) return;
  isAddressOld = true;
  remember();
}

document.querySelector("nav").onclick = ({ target }) => {
  const link = target.closest("a");
  if (!link) return;
  remember();
  if (link.hash === location.hash) ask(...requestOfAddress()); // The browser reports no change.
};

byId("next").onclick = ({ detail: clicks }) => {
  if (clicks > 1) return; // The first click of a double click has given the button its next meaning.
  const { outcome } = view.lesson;
  if (outcome === "held") return startOwn("start_lesson", lessonName(), false);
  if (outcome === "broken") return location.assign(followingLesson() ? `#lesson=${followingLesson().name}` : "#play");
  isPlaying = true;
  ask("next_step");
};
byId("again").onclick = () => startOwn("start_lesson", lessonName());
byId("safeguard").onchange = ({ target }) => startOwn("start_lesson", lessonName(), target.checked);

byId("open-setup").onclick = () => byId("setup").showModal();
byId("cluster-form").onsubmit = () => startOwn("start", byId("seed").valueAsNumber, Number(byId("size").value), byId("mutant").value);
byId("scenario-form").onsubmit = () => startOwn("start_shipped", byId("shipped").value);
byId("file").onchange = async ({ target }) => {
  const text = await target.files[0].text();
  target.value = "";
  startOwn("start_scenario", text);
};
byId("open-share").onclick = () => {
  if (isBehind()) return;
  const { text, command } = pauseAnd("export");
  byId("link").value = new URL(`#session=${ask("link")}`, location.href);
  byId("download").href = `data:application/toml,${encodeURIComponent(text)}`;
  byId("command").textContent = command;
  byId("share").showModal();
  byId("link").select();
};

byId("lessons").append(...menu.lessons.map(({ name, title }, at) => html("a", { href: `#lesson=${name}` }, html("i", {}, at + 1), title)));
byId("mutant").append(...menu.safeguards.map(({ mutant, text }) => html("option", { value: mutant }, text)));
byId("shipped").append(...menu.scenarios.map((name) => html("option", {}, name)));
byId("shipped").value = "partition-leader";
document.body.classList.remove("loading");
onhashchange = openAddress;
openAddress();
requestAnimationFrame(frame);
