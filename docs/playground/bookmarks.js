// Keeps the request that resumes a session, in the browser's history entry for this page.
// A frame loses its history when the page around it is reloaded, so it also uses the tab's storage.

const KEY = "quorker-playground";

function storageOfFrame() {
  try {
    return window === top ? null : sessionStorage;
  } catch {
    return null; // The visitor has blocked storage.
  }
}

export function keepBookmark(request, address) {
  history.replaceState(request, "", address);
  storageOfFrame()?.setItem(KEY, JSON.stringify(request));
}

/** Let the links to the playground in the page around this frame open the frame's session. */
export function updateLinksAround(hash) {
  for (const link of frameElement?.ownerDocument.links ?? []) {
    if (link.pathname === location.pathname) link.hash = hash;
  }
}

/** Return the kept request, or null if the visitor has not been at this address. */
export function resumingRequest() {
  if (history.state || location.hash) return history.state;
  return JSON.parse(storageOfFrame()?.getItem(KEY) ?? "null");
}
