// Every few seconds, fetches the page again and shows what is new. Everything on the pages also works without this.
"use strict";

const EVERY_MS = 5000;
const main = () => document.querySelector("main");
const icon = () => document.querySelector("link[rel=icon]");
const lost = document.getElementById("lost");

// Nobody likes it when text disappears while they select or read it.
const isInUse = () => !document.getSelection().isCollapsed || main().querySelector("details[open]");

function show(next) {
  const fresh = next.querySelector("main");
  document.title = next.title;
  icon().href = next.querySelector("link[rel=icon]").href;
  if (fresh.innerHTML === main().innerHTML) return;
  const focused = main().contains(document.activeElement) ? document.activeElement.href : undefined;
  main().replaceWith(fresh);
  if (focused) {
    [...main().querySelectorAll("a[href]")].find((link) => link.href === focused)?.focus({ preventScroll: true });
  }
}

async function update() {
  if (document.hidden || isInUse()) return;
  try {
    const answer = await fetch(location.href, { signal: AbortSignal.timeout(EVERY_MS * 2) });
    const text = await answer.text();
    if (!answer.headers.get("Content-Type").startsWith("text/html")) throw new Error(text);
    show(new DOMParser().parseFromString(text, "text/html"));
    lost.hidden = true;
  } catch {
    // An old verdict would be believed.
    document.title = "No answer";
    icon().href = new URL("plain.svg", icon().href);
    main().querySelectorAll("h1.fine, h1.fine + p").forEach((verdict) => verdict.remove());
    lost.hidden = false;
  }
}

async function follow() {
  await update();
  setTimeout(follow, EVERY_MS);
}

if (main().dataset.live) {
  document.addEventListener("visibilitychange", update);
  setTimeout(follow, EVERY_MS);
}
