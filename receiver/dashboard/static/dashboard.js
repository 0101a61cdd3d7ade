// Renews some pages, lets a long change go on by itself, and selects all tasks. Everything also works without this.
"use strict";

(() => {
  const EVERY_MS = 5000;
  const main = () => document.getElementById("dashboard-main");
  const lost = document.getElementById("dashboard-lost");

  // Nobody likes it when text disappears while they select or read it.
  const isInUse = () => !document.getSelection().isCollapsed || main().querySelector("details[open]");

  function show(fresh) {
    if (fresh.innerHTML === main().innerHTML) return;
    const focusable = () => [...main().querySelectorAll("a[href], pre, summary")];
    const same = (element) => element.tagName === focused.tagName && element.href === focused.href;
    const focused = main().contains(document.activeElement) ? document.activeElement : null;
    const place = focused ? focusable().filter(same).indexOf(focused) : -1;
    const scrolled = [...main().querySelectorAll("pre")].map((element) => element.scrollTop);
    main().replaceWith(fresh);
    main().querySelectorAll("pre").forEach((element, index) => (element.scrollTop = scrolled[index] ?? 0));
    if (focused) focusable().filter(same)[place]?.focus({ preventScroll: true });
  }

  // An old verdict would be believed, also in the title of a tab.
  function withdrawVerdict(text) {
    const verdict = main().querySelector(".verdict");
    if (!verdict) return;
    verdict.className = "verdict unknown";
    verdict.textContent = document.title = text;
  }

  async function renew() {
    if (document.hidden) return withdrawVerdict("Overview");
    try {
      const answer = await fetch(location.href, { signal: AbortSignal.timeout(6 * EVERY_MS) });
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const fresh = page.getElementById("dashboard-main");
      if (!fresh) throw new Error("a login form, or the page of a proxy");
      const hasNewVerdict = fresh.querySelector(".verdict")?.textContent !== main().querySelector(".verdict")?.textContent;
      if (hasNewVerdict || !isInUse()) show(fresh);
      document.title = page.title;
      lost.hidden = true;
    } catch {
      lost.hidden = false;
      withdrawVerdict("The state is not known");
    }
  }

  async function follow() {
    await renew();
    if (main().hasAttribute("data-live")) setTimeout(follow, EVERY_MS);
  }

  if (!main()) return;

  // What was done is said once, and not again after a reload.
  const address = new URL(location.href);
  if (address.searchParams.has("done")) {
    ["done", "changed", "stopping", "skipped", "results"].forEach((name) => address.searchParams.delete(name));
    history.replaceState(null, "", address);
    if (main().hasAttribute("data-live")) setTimeout(renew, EVERY_MS / 4);
  }
  if (main().hasAttribute("data-live")) setTimeout(follow, EVERY_MS);
  document.addEventListener("visibilitychange", () => main().hasAttribute("data-live") && renew());

  // The second of two clicks would change nothing, but its answer would hide what the first has done.
  for (const form of document.querySelectorAll("#dashboard form[data-once]")) {
    form.addEventListener("submit", (event) => {
      if (form.hasAttribute("aria-busy")) event.preventDefault();
      form.setAttribute("aria-busy", "true");
    });
    window.addEventListener("pageshow", (event) => event.persisted && form.removeAttribute("aria-busy"));
  }
  document.querySelector("#dashboard form[data-go-on]")?.requestSubmit();

  const all = document.getElementById("dashboard-all");
  if (all) {
    all.hidden = false;
    all.addEventListener("change", () => {
      all.form.querySelectorAll("td input[type=checkbox]").forEach((checkbox) => (checkbox.checked = all.checked));
    });
  }
})();
