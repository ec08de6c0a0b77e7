"use strict";
// A document just large enough for the script of the diagram, where there is no browser: strict about what is painted.
// Standard input: {story, script, address}. Standard output: what the page shows, and the events that nobody painted.

const SIZE = { left: 0, top: 0, width: 1200, height: 700 };
const METHODS = ["arc", "beginPath", "clearRect", "clip", "closePath", "fill", "fillRect", "fillText", "lineTo", "moveTo",
  "rect", "restore", "save", "scale", "setLineDash", "setTransform", "stroke", "strokeRect", "translate"];
const PLACED = new Set(["arc", "fillRect", "moveTo"]);
const CELL = 12; // pixels: no shape reaches further from its event

function makeBrush() {
  const brush = { painted: new Set(), measureText: (text) => ({ width: 6 * text.length }) };
  for (const method of METHODS) {
    brush[method] = (...given) => {
      const numbers = given.flat().filter((each) => typeof each !== "string");
      if (!numbers.every(Number.isFinite)) throw new Error(`${method}(${given}) paints nowhere`);
      if (method === "clearRect") brush.painted.clear();
      if (PLACED.has(method)) brush.painted.add(cellOf(given[0], given[1]));
    };
  }
  return brush;
}

function cellOf(x, y, right = 0, down = 0) {
  return `${Math.floor(x / CELL) + right},${Math.floor(y / CELL) + down}`;
}

class Element {
  constructor() {
    Object.assign(this, { children: [], listeners: {}, style: {}, dataset: {}, value: "", hidden: false });
    this.classList = { add() {}, remove() {}, toggle() {} };
    Object.assign(this, { clientWidth: SIZE.width, clientHeight: SIZE.height, brush: makeBrush() });
  }
  set textContent(text) { this.children = [String(text)]; }
  get textContent() { return this.children.map((each) => (each instanceof Element ? each.textContent : each)).join(""); }
  append(...more) { this.children.push(...more); }
  replaceChildren(...others) { this.children = others; }
  addEventListener(type, listener) { this.listeners[type] = listener; }
  getBoundingClientRect() { return SIZE; }
  getContext() { return this.brush; }
}

const given = JSON.parse(require("fs").readFileSync(0, "utf-8"));
const elements = {};
const frames = [];
const page = new Element();
Object.assign(page, {
  body: new Element(), documentElement: new Element(), createElement: () => new Element(),
  getElementById: (id) => elements[id] || (elements[id] = new Element()),
});
Object.assign(globalThis, {
  frames, cellOf,
  window: globalThis, document: page, location: { hash: given.address }, innerWidth: SIZE.width, innerHeight: SIZE.height,
  addEventListener() {}, matchMedia: () => ({ matches: false }), requestAnimationFrame: (frame) => frames.push(frame),
  getComputedStyle: () => ({ getPropertyValue: () => "#123456" }),
});
page.getElementById("story").textContent = given.story;

// Every event in view leaves something near its place, but those that are told by a bar and its ends.
const LOOK = `
;(() => {
  while (frames.length) frames.shift()();
  const { painted } = document.getElementById("lanes").brush, near = [-1, 0, 1], missing = [];
  const [first, last] = eventsInView(view);
  // Lanes such as those of the probes are hidden, and so are the messages to and from them.
  const unseen = new Set(story.arrows.filter(({ from, to }) => !view.lanes[from] || !view.lanes[to]).flatMap(({ sent, arrival }) => [sent, arrival]));
  for (let event = first; event < last; event++) {
    const kind = story.kinds[story.events.kind[event]], sort = EVENT_CLASSES[looks.eventClass[story.events.kind[event]]];
    if (sort.shape === "bar" || kind === "persist" || unseen.has(event) || !view.lanes[story.events.lane[event]]) continue;
    const x = xOfEvent(view, event), y = yOfEvent(view, looks, story, event);
    if (!near.some((right) => near.some((down) => painted.has(cellOf(x, y, right, down))))) missing.push(event + 1);
  }
  return { missing, seen: last - first };
})()`;
const found = (0, eval)(`${given.script.replaceAll('"use strict";', "")}${LOOK}`);
const shown = Object.fromEntries(Object.entries(elements).filter(([id]) => id !== "story").map(([id, each]) => [id, each.textContent]));
console.log(JSON.stringify({ ...found, ready: page.body.dataset.ready, shown }));
