// Shows a `Playground` of quorker_sim.experiments.playground, and passes the clicks to it.
import { loadPyodide } from "./runtime/pyodide.mjs";

const TICK_MS = 100;
const byId = (id) => document.getElementById(id);
const element = (tag, properties) => Object.assign(document.createElement(tag), properties);

const python = await loadPyodide();
python.unpackArchive(await (await fetch("runtime/packages.zip")).arrayBuffer(), "zip");
const { Playground } = python.pyimport("quorker_sim.experiments.playground");
const viewAsJson = python.runPython("import json; lambda playground: json.dumps(playground.view())");
const currentView = () => JSON.parse(viewAsJson(playground));

let playground;
let isOver;

/** Run an action, and show the last line of its Python error. Return whether it succeeded. */
function attempt(action) {
  try {
    action();
    return true;
  } catch (error) {
    byId("status").textContent = error.message.trim().split("\n").at(-1);
    return false;
  }
}

function strike(kind, node, amount = 0, peer = 0) {
  attempt(() => playground.strike(kind, node, Number(byId("duration").value), amount, peer));
}

function memberCard({ id }) {
  const card = byId("member").content.firstElementChild.cloneNode(true);
  card.querySelector(".enqueue").onclick = () => attempt(() => playground.enqueue(id));
  for (const button of card.querySelectorAll("[data-fault]")) {
    button.onclick = () => strike(button.dataset.fault, id, Number(button.dataset.amount ?? 0));
  }
  return card;
}

function linkButton({ ends: [one, other] }) {
  const cut = () => {
    strike("link", one, 0, other);
    strike("link", other, 0, one);
  };
  return element("button", { onclick: cut });
}

function showMember(member, position) {
  const card = byId("members").children[position];
  const clock = new Date(member.wall_ms).toISOString().slice(11, 19);
  card.dataset.role = member.role;
  card.querySelector("h2").textContent = `n${member.id}: ${member.role}`;
  card.querySelector("p").textContent = `Term ${member.term}, commit index ${member.commit_index}, clock ${clock}`;
  const boxes = member.log.map(([index, term]) =>
    element("span", {
      textContent: term,
      className: index <= member.commit_index ? "committed" : "",
      style: `--term: ${term}`,
    }),
  );
  card.querySelector(".log").replaceChildren(...boxes);
}

function showLink({ ends: [one, other], is_up }, position) {
  const button = byId("links").children[position];
  button.textContent = is_up ? `Cut n${one}–n${other}` : `n${one}–n${other} is cut`;
  button.classList.toggle("cut", !is_up);
}

function jobRow(job) {
  const lease = job.worker ? `${(job.lease_ms / 1000).toFixed(1)} s` : "";
  const cells = [job.id, job.state, job.deliveries, job.worker ?? "", lease];
  const row = element("tr");
  row.append(...cells.map((textContent) => element("td", { textContent })));
  return row;
}

function show(view) {
  byId("time").textContent = `${view.seconds.toFixed(1)} s`;
  view.members.forEach(showMember);
  view.links.forEach(showLink);
  byId("jobs").replaceChildren(...view.jobs.toReversed().map(jobRow));
  byId("events").textContent = view.events.toReversed().join("\n");
}

function start() {
  playground?.destroy();
  playground = Playground(Number(byId("seed").value), Number(byId("size").value));
  isOver = false;
  const view = currentView();
  byId("members").replaceChildren(...view.members.map(memberCard));
  byId("links").replaceChildren(...view.links.map(linkButton));
  byId("status").textContent = "All guarantees hold.";
  byId("controls").disabled = false;
  show(view);
}

function tick() {
  const ms = Math.round(TICK_MS * byId("speed").value);
  if (isOver || !ms || document.hidden) return;
  isOver = !attempt(() => {
    if (!playground.advance(ms)) throw new Error("This session is over. Export it, or start again.");
  });
  show(currentView());
}

byId("power-cut").onclick = () => strike("power-cut", 1);
byId("export").onclick = () => {
  const scenario = playground.scenario();
  byId("scenario").textContent = scenario;
  byId("download").href = `data:application/toml,${encodeURIComponent(scenario)}`;
  byId("exported").showModal();
};
byId("restart").onsubmit = (event) => {
  event.preventDefault();
  start();
};
start();
setInterval(tick, TICK_MS);
