// Adds tooltips, automatic refresh and the theme switch. Every page also works without this script.
// Text from the page is only ever assigned to textContent.
"use strict";

const REFRESH_MS = 10000;
const root = document.documentElement;

// Storage throws if the browser blocks it.
function setting(name, value) {
  try {
    if (value !== undefined) localStorage.setItem(name, value);
    return localStorage.getItem(name);
  } catch {
    return null;
  }
}

// This runs before the first paint, so the other theme never flashes.
root.dataset.theme = setting("theme") ?? "";

function element(tag, text, className) {
  const made = document.createElement(tag);
  made.textContent = text;
  if (className) made.className = className;
  return made;
}

// Tooltips

const tooltip = element("div", "", "tooltip");
const cursor = element("div", "", "cursor");
tooltip.setAttribute("role", "status");
let selected = null;

function tooltipLine(name, value, className) {
  const line = element("div", name, className);
  line.append(element("b", value));
  return line;
}

const rowsOf = (plot) => plot.dataset.cells?.split("\n") ?? [""];
const clamp = (at, count) => Math.max(0, Math.min(count - 1, Math.floor(at)));

function select(plot, x, y) {
  const { from, step, columns, keys, suffix } = plot.dataset;
  const rows = rowsOf(plot);
  const [column, row] = [clamp(x, columns), clamp(y, rows.length)];
  selected = { plot, column, row };
  const time = new Date(Number(from) + column * step).toISOString();
  const lines = [element("div", `${time.slice(0, 10)} ${time.slice(11, step < 60000 ? 19 : 16)} UTC`)];
  const isHeatMap = keys !== undefined;
  if (isHeatMap) {
    const starts = keys.split("\n");
    const value = rows[row].split("|")[column];
    lines.push(tooltipLine("From", starts[row] || "start"), tooltipLine("To", starts[row + 1] ?? "end"));
    lines.push(tooltipLine("Load", value ? value + suffix : "no data"));
  }
  for (const series of plot.parentNode.querySelectorAll("[data-values]")) {
    const value = series.dataset.values.split("|")[column];
    lines.push(tooltipLine(series.firstChild.textContent, value === "–" ? "no data" : value, series.className));
  }
  Object.assign(cursor.style, {
    left: `${(100 * (column + (isHeatMap ? 0 : 0.5))) / columns}%`,
    width: isHeatMap ? `${100 / columns}%` : "0",
    top: `${(100 * row) / rows.length}%`,
    height: `${100 / rows.length}%`,
  });
  plot.append(cursor);
  if (!tooltip.isConnected) document.body.append(tooltip);
  tooltip.replaceChildren(...lines);
  tooltip.style.left = "0";
  const at = cursor.getBoundingClientRect();
  const fitsRight = at.right + tooltip.offsetWidth + 20 < root.clientWidth;
  tooltip.style.left = `${fitsRight ? at.right + 12 : Math.max(4, at.left - tooltip.offsetWidth - 12)}px`;
  tooltip.style.top = `${Math.max(4, Math.min(at.top, innerHeight - tooltip.offsetHeight - 4))}px`;
}

function deselect() {
  selected = null;
  tooltip.remove();
  cursor.remove();
}

function point(event) {
  const plot = event.target.closest?.(".plot");
  if (!plot) return deselect();
  const box = plot.getBoundingClientRect();
  const [x, y] = [(event.clientX - box.left) / box.width, (event.clientY - box.top) / box.height];
  select(plot, x * plot.dataset.columns, y * rowsOf(plot).length);
}

document.addEventListener("pointermove", point);
document.addEventListener("pointerdown", point);
document.addEventListener("focusout", deselect);
document.addEventListener("scroll", deselect);
root.addEventListener("mouseleave", deselect);

document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (key === "Escape") deselect();
  const search = document.querySelector("input[type=search]");
  if (key === "/" && search && !target.matches("input, select")) {
    event.preventDefault();
    search.select();
  }
  const moves = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };
  const move = target.matches(".plot") && moves[key];
  if (!move) return;
  event.preventDefault();
  const { column, row } = selected?.plot === target ? selected : { column: Number(target.dataset.columns), row: 0 };
  const distance = event.shiftKey ? 10 : 1;
  select(target, column + move[0] * distance, row + move[1] * distance);
});

// Refresh

let updatedAt = new Date();

// Replacing the page must not interrupt somebody who types, selects text or reads a tooltip.
function isInUse(main) {
  const isTyping = main.contains(document.activeElement) && document.activeElement.matches("input, select");
  return selected || isTyping || !getSelection().isCollapsed;
}

function replaceContent(main, fresh) {
  const all = (selector) => [...main.querySelectorAll(selector)];
  const focusable = "a, button, summary, [tabindex]";
  const focused = all(focusable).indexOf(document.activeElement);
  const scrolled = all(".scroll").map((list) => list.scrollLeft);
  const opened = all("details").map((details) => details.open);
  main.replaceChildren(...fresh.childNodes);
  all("details").forEach((details, at) => (details.open = opened[at]));
  all(".scroll").forEach((list, at) => (list.scrollLeft = scrolled[at]));
  all(focusable)[focused]?.focus({ preventScroll: true });
}

async function refresh(main) {
  const offline = document.getElementById("offline");
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(REFRESH_MS) });
    if (response.redirected) return location.reload();
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.querySelector("main[data-refresh]");
    if (!fresh) throw new Error(`status ${response.status}`);
    offline.hidden = true;
    if (isInUse(main)) return;
    replaceContent(main, fresh);
    updatedAt = new Date();
  } catch (error) {
    const since = updatedAt.toISOString().slice(11, 19);
    offline.textContent = `This page cannot be refreshed (${error.message}). It shows the state at ${since} UTC.`;
    offline.hidden = false;
  }
}

document.addEventListener("DOMContentLoaded", async () => {
  const [main, live, theme] = ["content", "refresh", "theme"].map((id) => document.getElementById(id));
  if (!main) return;
  live.hidden = theme.hidden = false;
  theme.addEventListener("click", () => {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    const next = (root.dataset.theme || system) === "dark" ? "light" : "dark";
    root.dataset.theme = next === system ? "" : next;
    setting("theme", root.dataset.theme);
  });
  let isLive;
  const setLive = (wanted) => {
    isLive = wanted;
    setting("refresh", isLive ? "on" : "off");
    live.setAttribute("aria-pressed", isLive);
    live.textContent = isLive ? "Live" : "Paused";
  };
  setLive(setting("refresh") !== "off");
  live.addEventListener("click", () => setLive(!isLive));
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (isLive && !document.hidden && !isInUse(main)) await refresh(main);
  }
});
