// Shows the words above the cluster: the lesson, the scenario, or the hints for free play.
import { byId, setText } from "./dom.js";

const FREE_PLAY =
  "Click a link to cut it, or select a member to give it a job or to break it. The ring around a member is its " +
  "election timer. Messages and timers are slowed down so that you can follow them. The simulator checks the " +
  "guarantees after every step.";
const TAKEN_OVER = "You have taken over, so the lesson has stopped. Keep playing, or rewind to before your action to continue the lesson.";

/** Return the label of the lesson's main button. `following` is the next lesson, if there is one. */
function nextLabel(lesson, following) {
  if (lesson.is_running) return "Continue";
  if (lesson.outcome === "held") return "Switch the safeguard off";
  if (lesson.outcome === "broken") return following ? `Next: ${following.title}` : "Go to free play";
  return lesson.button;
}

function showLesson({ lesson, setup }, following, isPlaying) {
  const step = lesson.outcome ? `The guarantee ${lesson.outcome === "held" ? "held" : "broke"}` : `Step ${lesson.position + 1} of ${lesson.steps}`;
  const isWatching = lesson.is_running && isPlaying;
  setText(byId("title"), lesson.title);
  setText(byId("position"), lesson.is_guided ? step : "");
  setText(byId("text"), lesson.is_guided ? lesson.text : TAKEN_OVER);
  setText(byId("next"), isWatching ? "Watch the cluster…" : nextLabel(lesson, following));
  setText(byId("safeguard-state"), setup.mutant ? "Safeguard off:" : "Safeguard on:");
  setText(byId("safeguard-text"), lesson.safeguard);
  byId("next").setAttribute("aria-disabled", isWatching);
  byId("next").hidden = !lesson.is_guided;
  byId("safeguard").checked = !setup.mutant;
}

export function showIntro(view, following, isPlaying) {
  const { lesson, scenario, setup, notes } = view;
  setText(byId("notes"), notes.join("\n"));
  byId("notes").hidden = !notes.length;
  byId("guide").hidden = !lesson;
  byId("intro").dataset.outcome = lesson?.is_guided ? lesson.outcome : "";
  if (lesson) return showLesson(view, following, isPlaying);
  setText(byId("title"), scenario ? scenario.name : "Break a cluster");
  setText(byId("position"), setup.mutant ? `with the bug ${setup.mutant}` : "");
  setText(byId("text"), scenario ? scenario.description : FREE_PLAY);
}
