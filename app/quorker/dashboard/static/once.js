// Keeps the second half of a double click from sending a form. The server applies each form once,
// but a fast answer can put a new form under the pointer before the second click.
// This is no module, so it runs before the page has a button.

const DOUBLE_CLICK_MS = 500;

document.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("button")?.form?.elements.form_id) event.preventDefault();
});

/** Keys and some pointers do not count their clicks. */
document.addEventListener("submit", (event) => {
  if (!event.target.elements.form_id || event.target.querySelector("textarea, input:not([type=hidden])")) return;
  const address = event.target.getAttribute("action");
  const button = `${address} ${event.submitter?.value} ${event.submitter?.textContent}`;
  const [lastButton, lastAt] = JSON.parse(sessionStorage.getItem("quorker-sent") ?? "[]");
  if (button === lastButton && Math.abs(Date.now() - lastAt) < DOUBLE_CLICK_MS) event.preventDefault();
  else sessionStorage.setItem("quorker-sent", JSON.stringify([button, Date.now()]));
});
