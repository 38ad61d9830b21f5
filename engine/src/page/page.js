// Asks the engine for its state every few seconds, and shows it. Nothing here changes anything.
"use strict";

const INTERVAL_MS = 5000;
const HOUR_MS = 3600000;
const SPAN_MIN_MS = 300000;
const ENGINES_LISTED = 20;
const samples = [];

/** How far back the charts reach: as far as there is something, and an hour at most. */
function span() {
  const reached = samples.length ? samples.at(-1).at_ms - samples[0].at_ms : 0;
  return Math.min(HOUR_MS, Math.max(SPAN_MIN_MS, reached));
}

/** An element with text or children. What the engine says is only ever text. */
function make(tag, className, ...content) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...content);
  return element;
}

const number = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const unit = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const value = bytes / 2 ** (10 * unit);
  return [value.toFixed(unit && value < 100 ? 1 : 0), units[unit]];
}
function duration(us) {
  if (us < 1000) return [number.format(us), "µs"];
  return us < 1e6 ? [(us / 1000).toFixed(us < 1e5 ? 1 : 0), "ms"] : [(us / 1e6).toFixed(1), "s"];
}
function count(value) {
  return value < 1e5 ? [number.format(value), ""] : value < 1e6 ? [(value / 1e3).toFixed(0), "k"] : [(value / 1e6).toFixed(1), "M"];
}
const perSecond = (show) => (value) => { const [figure, unit] = show(value); return [figure, `${unit}/s`]; };
const clock = (ms) => new Date(ms).toLocaleTimeString([], { hour12: false });
const moment = (ms) => new Date(ms).toLocaleString("sv");

const CHARTS = [
  { title: "Operations on objects", of: (sample) => sample.operations, show: perSecond(count) },
  { title: "Read", of: (sample) => sample.read, show: perSecond(size) },
  { title: "Written", of: (sample) => sample.written, show: perSecond(size) },
  { title: "Latency (p99)", of: (sample) => sample.p99_us, show: duration },
];

/** A card with the newest figure and the last hour; a pointer on it reads older ones. */
function chart({ title, of, show }) {
  const figure = make("span", "figure"), unit = make("span", "unit"), when = make("span"), most = make("span");
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  svg.setAttribute("viewBox", "0 0 1000 100");
  svg.setAttribute("preserveAspectRatio", "none");
  const path = (name) => {
    const element = document.createElementNS("http://www.w3.org/2000/svg", "path");
    element.setAttribute("class", name);
    return svg.appendChild(element);
  };
  const area = path("area"), line = path("line");
  let pointed = null;
  const say = () => {
    const sample = pointed ?? samples.at(-1);
    const [value, name] = sample ? show(of(sample)) : ["–", ""];
    figure.textContent = value;
    unit.textContent = ` ${name}`;
    when.textContent = pointed ? `at ${clock(pointed.at_ms)}` : `last ${Math.round(span() / 60000)} minutes`;
  };
  svg.addEventListener("pointermove", (event) => {
    const box = svg.getBoundingClientRect();
    const at = (samples.at(-1)?.at_ms ?? 0) - span() * (1 - (event.clientX - box.left) / box.width);
    pointed = samples.find((sample) => sample.at_ms >= at) ?? null;
    say();
  });
  svg.addEventListener("pointerleave", () => { pointed = null; say(); });
  const draw = () => {
    const last = samples.at(-1)?.at_ms ?? 0;
    const top = Math.max(1, ...samples.map(of));
    const points = samples.map((sample) => {
      const x = 1000 * (1 - (last - sample.at_ms) / span());
      return `${x.toFixed(1)},${(97 - 92 * of(sample) / top).toFixed(1)}`;
    });
    line.setAttribute("d", points.length ? `M${points.join("L")}` : "");
    const first = points.length ? points[0].split(",")[0] : 0;
    area.setAttribute("d", points.length ? `M${first},100L${points.join("L")}L1000,100Z` : "");
    const [value, name] = show(Math.max(0, ...samples.map(of)));
    most.textContent = samples.length ? `most ${value} ${name}` : "";
    say();
  };
  const card = make("div", "card", make("h2", "", title), figure, unit, svg, make("div", "axis", when, most));
  document.getElementById("rates").append(card);
  return draw;
}

/** How much of something is used. */
function bar(name, { bytes, free, fullest_percent: fullest }) {
  const used = bytes - free, percent = bytes ? 100 * used / bytes : 0;
  const fill = make("i");
  fill.style.width = `${percent}%`;
  const level = fullest >= 95 ? "bar over" : fullest >= 80 ? "bar full" : "bar";
  const uneven = fullest > percent + 10 ? `; the fullest target ${fullest} %` : "";
  const text = `${name}: ${size(used).join(" ")} of ${size(bytes).join(" ")}${uneven}`;
  return make("div", "", text, make("div", level, fill));
}

/** The page caches. A full one is no fault, so its bar has no warning colour. */
function cacheRow({ budget_bytes: budget, resident_bytes: resident, lookups, misses }) {
  const rate = lookups ? `${(100 * Math.max(0, lookups - misses) / lookups).toFixed(1)} %` : "–";
  const facts = make("div", "", make("strong", "", `Hit rate ${rate}`));
  facts.append(make("div", "quiet", `${number.format(misses)} misses since the start, ${number.format(samples.at(-1)?.misses ?? 0)}/s now`));
  return make("div", "row", facts, bar("Resident", { bytes: budget, free: Math.max(0, budget - resident), fullest_percent: 0 }));
}

function engineRow(engine) {
  const state = make("div", engine.serves ? "state" : "state away", `Engine ${engine.rank}`);
  const text = make("div", "", engine.state, engine.leads ? ", leads the services" : "");
  return make("div", "row", make("div", "", state, make("div", "quiet", engine.machine ?? "")), text);
}

const search = document.getElementById("search");
let allEngines = [];

/** The counts by state. Of many engines it lists those that need a look, or that the search finds. */
function showEngines() {
  const isLong = allEngines.length > ENGINES_LISTED, wanted = isLong ? search.value.trim().toLowerCase() : "";
  const isFound = ({ rank, machine }) => String(rank) === wanted || (machine ?? "").toLowerCase().includes(wanted);
  const listed = allEngines.filter((engine) => wanted ? isFound(engine) : !isLong || !engine.serves || engine.leads);
  listed.sort((one, other) => isLong ? one.serves - other.serves : 0);
  const counts = [...Map.groupBy(allEngines, (engine) => engine.state)].map(([state, some]) => `${number.format(some.length)} ${state}`);
  document.getElementById("counts").textContent = counts.join(" · ");
  search.hidden = !isLong;
  const rows = listed.slice(0, ENGINES_LISTED).map(engineRow);
  if (listed.length > rows.length) rows.push(make("div", "quiet", `and ${number.format(listed.length - rows.length)} more`));
  fill("engines", rows, "No engine has this rank, host or address.");
}
search.addEventListener("input", showEngines);

function fractionBar(fraction) {
  const fill = make("i");
  fill.style.width = `${100 * Math.min(1, fraction)}%`;
  return make("div", "bar", fill);
}

/** How many vpools are in each state, and how far their resyncs are. */
function repair({ states, resync: { done, bytes, elapsed_ms: elapsed }, may_fail: mayFail, counts_domains: isDomain, rd_fac: wanted }, hasFault) {
  const counts = Object.entries(states).map(([state, count]) => `${number.format(count)} ${state}`);
  const isWell = !hasFault && Object.keys(states).every((state) => state === "healthy" || state === "moving");
  const safety = wanted === undefined ? "" : `; rd_fac ${wanted}, ${mayFail || "no"} ${isDomain ? "fault domain" : "engine"}${mayFail > 1 ? "s" : ""} may fail now`;
  const parts = [make("div", isWell ? "state" : "state away", `Vpools: ${counts.join(", ")}${safety}`)];
  if (bytes) {
    const rate = done && elapsed ? ` at ${size(1000 * done / elapsed).join(" ")}/s` : "";
    parts.push(make("div", "", `Resync: ${size(done).join(" ")} of ${size(bytes).join(" ")}${rate}`), fractionBar(done / bytes));
  }
  return parts;
}

/** Pools whose table of engines the reader has opened or closed. */
const isUnfolded = new Map();

/** What the fullest engines have of a pool. A long table starts folded. */
function balance(name, { engines, engine_count: all, mean_bytes: mean }) {
  if (engines.length < 2) return [];
  const most = Math.max(1, ...engines.map((engine) => engine.bytes));
  const row = ({ rank, vpools, primaries, bytes }) => make("tr", "",
    ...[rank, vpools, primaries, size(bytes).join(" "), fractionBar(bytes / most)].map((cell) => make("td", "", cell)));
  const head = make("tr", "", ...["Engine", "Replicas", "Primaries", "Used", ""].map((title) => make("th", "", title)));
  const summary = make("summary", "", `Balance of ${number.format(all)} engines${mean ? `: the fullest has ${(most / mean).toFixed(2)} × the mean` : ""}`);
  const details = make("details", "", summary, make("table", "balance", head, ...engines.map(row)));
  if (all > engines.length) details.append(make("div", "quiet", `These are the ${engines.length} fullest.`));
  details.open = isUnfolded.get(name) ?? engines.length <= 16;
  details.addEventListener("toggle", () => isUnfolded.set(name, details.open));
  return [details];
}

function poolRow(pool) {
  const facts = make("div", "", make("strong", "", pool.name));
  const space = make("div");
  if (pool.has_fault) space.append(make("div", "state away", "Needs an administrator: see the top of this page"));
  const replicas = pool.vpools ? [...repair(pool.vpools, pool.has_fault), ...balance(pool.name, pool.vpools)] : [];
  if (!pool.memory) {
    space.append(make("div", "quiet", `${size(pool.bytes).join(" ")}; its space is not known now`), ...replicas);
    return make("div", "row", facts, space);
  }
  const plural = (count, one) => `${number.format(count)} ${one}${count === 1 ? "" : "s"}`;
  facts.append(make("div", "quiet", `${plural(pool.containers, "container")}, ${plural(pool.connections, "connection")}`));
  if (pool.one_space) {
    const used = ({ bytes, free }) => size(bytes - free).join(" ");
    space.append(bar("Used", pool.one_space), make("div", "quiet", `${used(pool.memory)} small data, ${used(pool.blocks)} large data`));
  } else {
    space.append(bar("Small data", pool.memory));
    if (pool.blocks.bytes) space.append(bar("Large data", pool.blocks));
  }
  if (pool.history_bytes >= 2 ** 20) space.append(make("div", "quiet", `${size(pool.history_bytes).join(" ")} of it is history`));
  if (pool.containers) {
    const more = pool.containers - pool.first_containers.length;
    space.append(make("div", "quiet", `Containers: ${pool.first_containers.join(", ")}${more ? ` and ${more} more` : ""}`));
  }
  space.append(...replicas);
  return make("div", "row", facts, space);
}

/** Rows for the jobs, the users and the containers. */
function busiestRows({ jobs, users, containers }) {
  if (!containers.length) return [];
  const row = (tag, cells) => make("tr", "", ...cells.map((cell) => make(tag, "", cell)));
  const entry = ({ name, via, rates: { calls, queued, read_bytes: read, written_bytes: written } }) =>
    row("td", [name, number.format(calls), size(read).join(" "), size(written).join(" "), via === null ? `${Math.floor(100 * queued / Math.max(1, calls))} %` : `via a client of user ${via}`]);
  return [row("th", ["", "Calls/s", "Read/s", "Written/s", "Queued"]), ...[...jobs, ...users, ...containers].map(entry)];
}

function fill(id, rows, empty) {
  const section = document.getElementById(id);
  section.hidden = false;
  const list = section.querySelector(".rows, table");
  list.replaceChildren(...(rows.length ? rows : [make(list.tagName === "TABLE" ? "caption" : "div", "quiet", empty)]));
}

function problems(state) {
  const found = [...(state.system?.problems ?? [])];
  if (state.system?.error) found.push({ text: state.system.error, advice: "" });
  if (state.damaged_pools) {
    found.push({ text: "a pool has damaged data on this engine", advice: "the engine's log names it; check the device" });
  }
  for (const pool of state.system?.pools ?? []) {
    const fullest = Math.max(pool.memory?.fullest_percent ?? 0, pool.blocks?.fullest_percent ?? 0);
    if (fullest >= 90) found.push({ text: `pool ${pool.name} is ${fullest} % full`, advice: "remove something, keep less history, or run dmg pool resize" });
  }
  return found;
}

function show(state) {
  document.title = `${state.name} – DAOS`;
  document.getElementById("name").textContent = state.name;
  document.getElementById("version").textContent = `DAOS ${state.version}`;
  const health = document.getElementById("health"), found = problems(state);
  health.hidden = false;
  health.className = found.length ? "bad" : "well";
  health.replaceChildren(...found.map(({ text, advice }) =>
    make("p", "", make("strong", "", text), advice ? ` – ${advice}` : "")));
  if (!found.length) health.textContent = state.system ? "Everything is well" : "This engine works";
  samples.push(...state.samples);
  while (samples.length && samples[0].at_ms < state.now_ms - HOUR_MS) samples.shift();
  charts.forEach((draw) => draw());
  if (state.cache.budget_bytes) fill("memory", [cacheRow(state.cache)], "");
  const { engines, pools, events, busiest } = state.system ?? {};
  if (engines) { allEngines = engines; showEngines(); }
  if (pools) fill("pools", pools.map(poolRow), "There is none yet: dmg pool create LABEL makes one.");
  if (busiest) fill("busiest", busiestRows(busiest), "No client reads or writes now.");
  else document.getElementById("busiest").hidden = true;
  if (events) {
    const row = ({ at_ms, text, advice }) =>
      make("tr", "", make("td", "", moment(at_ms)), make("td", "", text, advice ? make("div", "quiet", advice) : ""));
    fill("events", events.map(row), "Nothing has happened to the engines.");
  }
  if (!state.system) {
    fill("engines", [], "Engines, pools and events are shown to those who manage this engine. Open the page as its user or as root, for example through ssh.");
  }
  const slow = ({ at_ms, operation, target, took_us }) =>
    make("tr", "", make("td", "", clock(at_ms)), make("td", "", duration(took_us).join(" ")), make("td", "", `${operation}, target ${target}`));
  fill("slow", state.slow.map(slow), "None took longer than a millisecond.");
}

const charts = CHARTS.map(chart);

async function refresh() {
  const updated = document.getElementById("updated");
  try {
    const answer = await fetch(`state.json?after=${samples.at(-1)?.at_ms ?? 0}`, { signal: AbortSignal.timeout(INTERVAL_MS) });
    if (!answer.ok) throw new Error(answer.statusText);
    const state = await answer.json();
    show(state);
    updated.className = "";
    updated.textContent = `as of ${clock(state.now_ms)}`;
  } catch (error) {
    updated.className = "lost";
    if (!updated.textContent.startsWith("The engine")) updated.textContent = `The engine does not answer since ${clock(Date.now())}`;
  }
}

/** Nobody is asked for a page that nobody sees. */
async function follow() {
  for (;;) {
    if (!document.hidden) await refresh();
    await new Promise((resolve) => {
      const timer = setTimeout(done, INTERVAL_MS);
      function done() { clearTimeout(timer); document.removeEventListener("visibilitychange", done); resolve(); }
      document.addEventListener("visibilitychange", done);
    });
  }
}
follow();
