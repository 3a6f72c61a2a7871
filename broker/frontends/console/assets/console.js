// Pages work without this script. It refreshes the parts of a page that change, searches while a name is
// typed, and tells when the broker no longer responds.
"use strict";

let loading = null;

// Whether the user is working with a part, which must then stay as it is.
function isBusy(part) {
  const selected = document.getSelection();
  return part.contains(document.activeElement) && document.activeElement.matches("input, select, textarea")
    || !selected.isCollapsed && part.contains(selected.anchorNode);
}

// Replaces the parts that change with those of the page at `address`.
async function takeOver(address) {
  if (loading) loading.abort();
  const own = loading = new AbortController();
  try {
    const answer = await fetch(address, { signal: own.signal, headers: { accept: "text/html" } });
    // The session has ended, or a permission is gone: show that, instead of what the user may no longer see.
    if (answer.status === 403 || new URL(answer.url).pathname === "/sign-in") {
      location.replace(location.pathname + location.search);
      return true;
    }
    if (!answer.ok) return false;
    const next = new DOMParser().parseFromString(await answer.text(), "text/html");
    for (const part of document.querySelectorAll("[data-live]")) {
      const fresh = next.getElementById(part.id);
      if (!fresh || isBusy(part) || fresh.outerHTML === part.outerHTML) continue;
      const focused = part.contains(document.activeElement) && document.activeElement.getAttribute("href");
      const left = part.scrollLeft;
      part.replaceWith(fresh);
      fresh.scrollLeft = left;
      // Restore the keyboard focus.
      if (focused) fresh.querySelector(`[href="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
    }
    return true;
  } catch (error) {
    if (error.name !== "AbortError") return false;
    return true;
  } finally {
    if (loading === own) loading = null;
  }
}

function watch() {
  const lost = document.getElementById("lost");
  // Only pages about the group refresh as a whole. The others load just the frame.
  const pace = ["/", "/members", "/messages"].includes(location.pathname) ? 1 : 5;
  const address = () => document.querySelector("main [data-live]") ? location.href : "/frame";
  let ticks = 0;
  let news = null;
  const listen = () => {
    news = new EventSource("/live");
    news.onmessage = async (event) => {
      const isDue = event.data === "changed" || !lost.hidden || ++ticks % pace === 0;
      if (isDue && !loading && await takeOver(address())) lost.hidden = true;
    };
    news.onerror = async () => {
      // The browser reconnects by itself, unless the broker refused because too many pages are open.
      if (news.readyState !== EventSource.CLOSED) {
        lost.hidden = false;
        // The stream also ends with its session.
        if (document.querySelector(".account")) await takeOver("/frame");
        return;
      }
      const isClosed = () => news.readyState === EventSource.CLOSED;
      setTimeout(() => !document.hidden && isClosed() && listen(), 5000);
      lost.hidden = await takeOver(address());
    };
  };
  // A hidden page needs no events.
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) news?.close();
    else if (!news || news.readyState === EventSource.CLOSED) listen();
  });
  // Closing the page is not a lost connection.
  addEventListener("pagehide", () => news?.close());
  addEventListener("pageshow", (event) => event.persisted && listen());
  if (!document.hidden) listen();
}

function searchWhileTyping(form) {
  let pause = 0;
  const search = async () => {
    const address = location.pathname + "?" + new URLSearchParams(new FormData(form));
    history.replaceState(null, "", address);
    await takeOver(address);
    // For screen readers.
    const rows = document.querySelectorAll("#rows tbody tr").length;
    const range = document.querySelector("#rows .pager span");
    document.getElementById("found").textContent = range?.textContent ?? `${rows} found`;
  };
  form.addEventListener("input", () => {
    clearTimeout(pause);
    pause = setTimeout(search, 150);
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    clearTimeout(pause);
    search();
  });
}

// Show the confirmation of a change only once, not again after a reload.
const here = new URL(location.href);
if (here.searchParams.has("done")) {
  here.searchParams.delete("done");
  history.replaceState(null, "", here);
}
for (const link of document.querySelectorAll("[data-same-page]")) {
  link.href = new URL(location.pathname + location.search, link.href);
}
// On a narrow screen not all tabs are visible.
const tab = document.querySelector("header nav [aria-current]");
if (tab) tab.parentElement.scrollLeft = tab.offsetLeft - tab.parentElement.offsetLeft - 40;
for (const form of document.querySelectorAll("[data-search]")) searchWhileTyping(form);
for (const all of document.querySelectorAll("[data-all]")) {
  all.addEventListener("change", () => {
    for (const one of all.form.elements) if (one.name === "at") one.checked = all.checked;
  });
}
// Typing into the field of an option chooses that option.
document.addEventListener("input", (event) => {
  const option = event.target.closest(".choice")?.querySelector("[type=radio]");
  if (option) option.checked = true;
});
// A redrive works in rounds, and shows its progress between them.
setTimeout(() => document.querySelector("[data-continue]")?.requestSubmit(), 200);
// A second click would send a message twice. Allow another attempt after a while.
document.addEventListener("submit", (event) => {
  const form = event.target;
  if (form.getAttribute("method") !== "post") return;
  if (form.dataset.sent) event.preventDefault();
  form.dataset.sent = "yes";
  setTimeout(() => delete form.dataset.sent, 3000);
});
document.addEventListener("keydown", (event) => {
  const field = document.querySelector("[type=search]");
  const isAlone = !event.ctrlKey && !event.altKey && !event.metaKey;
  if (event.key === "/" && isAlone && field && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    field.focus();
  }
});
if (document.querySelector("[data-live]")) watch();
