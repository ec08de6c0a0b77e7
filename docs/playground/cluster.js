// Draws the members on a circle, with their timers, their links and the messages in flight.
import { redraw, setText, svg } from "./dom.js";

const CENTER = { x: 230, y: 175 };
const SIZE = { width: 460, height: 350 };
const MEMBER_RADIUS = 33;
const TIMER_RADIUS = 39;
const LANE = 10; // messages keep this far to the right of their link
const LINE_HEIGHT = 17;

/** More than three members stand in several rows, which need room for the notes between them. */
const extraHeight = (count) => (count > 3 ? 90 : 0);

/** Return the place of each member, so that the group as a whole is centered. */
function places(count) {
  const angles = Array.from({ length: count }, (_, position) => (2 * Math.PI * position) / count);
  const lowest = Math.max(...angles.map((angle) => -Math.cos(angle)));
  return angles.map((angle) => ({
    x: CENTER.x + 165 * Math.sin(angle),
    y: count === 1 ? CENTER.y : 54 + ((200 + extraHeight(count)) * (1 - Math.cos(angle))) / (1 + lowest),
  }));
}

function asButton(node, act) {
  node.setAttribute("role", "button");
  node.setAttribute("tabindex", "0");
  node.onclick = act;
  node.onkeydown = (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    act();
  };
  return node;
}

function clockNote(errorMs) {
  const seconds = Math.abs(errorMs) / 1000;
  const size = seconds >= 3600 ? `${+(seconds / 3600).toFixed(1)} h` : `${+seconds.toFixed(1)} s`;
  return `clock ${size} ${errorMs > 0 ? "ahead" : "behind"}`;
}

/** Return the lines beside a member, each with its class. */
function notesOf(member) {
  const runs = member.runs.length > 2 ? [member.runs[0], `and ${member.runs.length - 1} more jobs`] : member.runs;
  return [
    [member.role, "role"],
    ...runs.map((text) => [text, "runs"]),
    ...(member.is_stalled ? [["disk stalled", "trouble"]] : []),
    ...(Math.abs(member.clock_error_ms) >= 100 ? [[clockNote(member.clock_error_ms), "trouble"]] : []),
  ];
}

export class ClusterDrawing {
  /** Build the parts that stay for a whole session, so that they keep the keyboard's focus. */
  constructor(root, view, onMember, onLink, onMessage) {
    const height = SIZE.height + extraHeight(view.members.length);
    root.setAttribute("viewBox", `0 0 ${SIZE.width} ${height}`);
    root.style.setProperty("--stretch", height / SIZE.height);
    this.places = places(view.members.length);
    this.links = view.links.map(({ ends }, position) => asButton(this.link(ends), () => onLink(position)));
    this.members = view.members.map(({ id }) => asButton(this.member(id), () => onMember(id)));
    this.messages = svg("g", { class: "messages" });
    // A moving message is redrawn between press and release, so it would never get a click.
    this.messages.onpointerdown = ({ target }) => onMessage(Number(target.parentNode.dataset.number));
    root.replaceChildren(...this.links, this.messages, ...this.members);
  }

  link(ends) {
    const [one, other] = ends.map((id) => this.places[id - 1]);
    const line = { x1: one.x, y1: one.y, x2: other.x, y2: other.y };
    const middle = `translate(${(one.x + other.x) / 2} ${(one.y + other.y) / 2})`;
    const knob = svg("g", { transform: middle }, svg("circle", { r: 9 }), svg("path", { d: "M-3.5-3.5l7 7m0-7l-7 7" }));
    const parts = [svg("title"), svg("line", { ...line, class: "target" }), svg("line", line), knob];
    return svg("g", { class: "link", "data-ends": ends.join("-") }, ...parts);
  }

  member(id) {
    const { x, y } = this.places[id - 1];
    const isAtTop = id === 1 && this.places.length > 1; // its links leave downwards
    const notes = isAtTop ? { transform: "translate(54 -14)" } : { transform: "translate(0 62)", "text-anchor": "middle" };
    return svg(
      "g",
      { class: "member", "data-id": id, transform: `translate(${x} ${y})` },
      svg("circle", { class: "halo", r: TIMER_RADIUS + 7 }),
      svg("circle", { class: "track", r: TIMER_RADIUS }),
      svg("circle", { class: "timer", r: TIMER_RADIUS, pathLength: 1, transform: "rotate(-90)" }),
      svg("circle", { class: "body", r: MEMBER_RADIUS }),
      svg("text", { class: "id", y: 2 }, id),
      svg("text", { class: "term", y: 18 }),
      svg("g", { class: "notes", ...notes }),
    );
  }

  show(view, selected, chosen) {
    view.members.forEach((member, position) => this.showMember(this.members[position], member, selected));
    view.links.forEach((link, position) => this.showLink(this.links[position], link));
    redraw(this.messages, [view.messages, chosen], () => view.messages.map((each) => this.message(each, each.number === chosen)));
  }

  showMember(node, member, selected) {
    const notes = notesOf(member);
    node.dataset.role = member.role;
    node.setAttribute("aria-pressed", member.id === selected);
    node.setAttribute("aria-label", `Member ${member.id}, term ${member.term}, ${notes.map(([text]) => text).join(", ")}`);
    node.querySelector(".timer").setAttribute("stroke-dasharray", `${member.timer} 1`);
    setText(node.querySelector(".term"), `term ${member.term}`);
    redraw(node.querySelector(".notes"), notes, () =>
      notes.map(([text, kind], line) => svg("text", { class: kind, y: line * LINE_HEIGHT }, text)),
    );
  }

  showLink(node, { ends, is_up, can }) {
    node.classList.toggle("cut", !is_up);
    node.setAttribute("aria-disabled", !can.length);
    const verb = can.includes("heal") ? "Heal" : "Cut";
    setText(node.querySelector("title"), `${verb} the link between members ${ends[0]} and ${ends[1]}`);
  }

  /** A lost message fades on its way to the middle of the link. */
  message({ number, from, to, kind, progress, is_lost, is_refusal, text }, isChosen) {
    const [start, goal] = [this.places[from - 1], this.places[to - 1]];
    const length = Math.hypot(goal.x - start.x, goal.y - start.y) || 1;
    const [dx, dy] = [(goal.x - start.x) / length, (goal.y - start.y) / length];
    const gap = TIMER_RADIUS + 8;
    const way = gap + (length - 2 * gap) * progress * (is_lost ? 0.5 : 1);
    const transform = `translate(${start.x + dx * way - dy * LANE} ${start.y + dy * way + dx * LANE})`;
    const shape = kind.startsWith("entries")
      ? svg("rect", { x: -6, y: -6, width: 12, height: 12, rx: 2 })
      : svg("circle", { r: kind.startsWith("heartbeat") ? 4 : 6.5 });
    const classes = `${is_refusal ? "refusal" : kind} ${isChosen ? "chosen" : ""}`;
    const looks = { class: classes, "data-number": number, transform, opacity: is_lost ? 0.5 * (1 - progress ** 3) : 1 };
    return svg("g", looks, svg("title", {}, text), svg("circle", { class: "target", r: 11 }), shape);
  }
}
