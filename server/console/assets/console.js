// Keeps pages up to date. The node renders all HTML, and each page works without this script.

const ROWS_OF_A_PAGE = 50;
const ROWS_OF_A_TAIL = 500;

const $ = (selector, root = document) => root.querySelector(selector);
const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));

// Returns null if the node does not answer. A hidden tab requests nothing.
async function load(url) {
  while (document.hidden) await new Promise((shown) => addEventListener("visibilitychange", shown, { once: true }));
  const response = await fetch(url, { signal: AbortSignal.timeout(10_000) }).catch(() => null);
  const page = new DOMParser().parseFromString(await response?.text().catch(() => ""), "text/html");
  const isPage = $("#content", page) !== null;
  $("#offline").hidden = isPage;
  if (response?.status === 401) location.reload();
  return isPage ? page : null;
}

// Changes only the differences, so that focus, selection and scroll positions stay.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeName !== fresh.nodeName || old.nodeType !== Node.ELEMENT_NODE) return old.replaceWith(fresh);
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) old.setAttribute(name, value);
  const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
  before.forEach((child, i) => (i < after.length ? patch(child, after[i]) : child.remove()));
  old.append(...after.slice(before.length));
}

async function update() {
  while ($("#content").dataset.live) {
    await sleep(1000 * $("#content").dataset.live);
    const page = await load(location.href);
    if (page?.title === document.title) patch($("#content"), $("#content", page));
    else if (page) return location.reload();
  }
}

// The run that follows the links of a search or a tail. Null while it is stopped.
let current = null;

function setRun(run) {
  current = run;
  $("#stop").hidden = !run;
  document.body.classList.toggle("reading", run !== null);
}

async function readOn(wantedRows) {
  const [run, rows, follows] = [{}, $("#rows"), "follow" in $("#step").dataset];
  setRun(run);
  while ($("#more") && (follows || rows.children.length < wantedRows)) {
    await sleep(Math.max($("#step").dataset.pause, follows ? 250 : 0));
    const page = current === run && (await load($("#more").href));
    if (current !== run) return;
    $("#content > .notice")?.remove();
    if (page && $("#step", page)) {
      rows[follows ? "prepend" : "append"](...$("#rows", page).children);
      while (follows && rows.children.length > ROWS_OF_A_TAIL) rows.lastChild.remove();
      patch($("#step"), $("#step", page));
      continue;
    }
    if (page) $("#content").prepend($("#content > .notice", page) ?? "");
    if (page && !$("#content", page).dataset.live) break;
    await sleep(2000);
  }
  setRun(null);
}

addEventListener("click", (event) => {
  if (event.target.id === "stop") {
    setRun(null);
    $("#more")?.focus();
  } else if (event.target.id === "more") {
    event.preventDefault();
    readOn($("#rows").children.length + ROWS_OF_A_PAGE);
    $("#stop").focus();
  }
});

addEventListener("keydown", (event) => {
  const search = $("[role=search] input:not([type=hidden])");
  if (event.key === "Escape" && current) $("#stop").click();
  if (event.key === "/" && search && !event.target.matches("input, textarea")) {
    event.preventDefault();
    search.focus();
  }
});

// A double click must not append twice.
let isSent = false;
addEventListener("pageshow", () => (isSent = false));
addEventListener("submit", (event) => {
  if (isSent) event.preventDefault();
  isSent ||= event.target.method === "post";
});

if ($("#step")) readOn(ROWS_OF_A_PAGE);
update();
