// The live page: reads /metrics once a second and draws what changed. It keeps
// two minutes in the tab's storage, needs nothing but this file, and changes nothing.
"use strict";
(() => {
  const WINDOW = 10; // seconds that rates and quantiles look back
  const KEEP = 120; // seconds that the charts show
  const byId = (id) => document.getElementById(id);
  const say = (id, text) => { const at = byId(id); if (at.textContent !== text) at.textContent = text; };

  // ---- reading

  // Prometheus' text: [{name, labels, value}].
  function parse(text) {
    const series = [];
    for (const line of text.split("\n")) {
      if (!line || line[0] === "#") continue;
      const found = /^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? (\S+)/.exec(line);
      if (!found) continue;
      const labels = {};
      for (const [, key, value] of (found[2] || "").matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)) {
        labels[key] = value.replace(/\\n/g, "\n").replace(/\\(["\\])/g, "$1");
      }
      series.push({ name: found[1], labels, value: Number(found[3].replace("Inf", "Infinity")) });
    }
    return series;
  }

  const matches = (labels, want) => Object.keys(want).every((key) => labels[key] === want[key]);
  const sum = (series, name, want = {}) =>
    series.reduce((total, one) => (one.name === name && matches(one.labels, want) ? total + one.value : total), 0);
  function highest(series, name, want) {
    const found = series.filter((one) => one.name === name && matches(one.labels, want));
    return found.length ? Math.max(...found.map((one) => one.value)) : NaN;
  }
  const values = (series, name, label) =>
    [...new Set(series.filter((one) => one.name === name && label in one.labels).map((one) => one.labels[label]))].sort();

  // Upper bound → count, of observations between two samples.
  function buckets(before, after, name, want) {
    const counts = new Map();
    for (const [sample, sign] of [[after, 1], [before, -1]]) {
      for (const one of sample.series) {
        if (one.name !== name + "_bucket" || !matches(one.labels, want)) continue;
        const bound = Number(one.labels.le.replace("Inf", "Infinity"));
        counts.set(bound, (counts.get(bound) || 0) + sign * one.value);
      }
    }
    return [...counts].sort(([a], [b]) => a - b);
  }

  // Linear inside the bucket, as Prometheus' histogram_quantile is. But calls that end at one deadline
  // would then seem to outlast it, so a bucket that holds nearly all the time gives its own mean.
  function quantile(q, before, after, name, want = {}) {
    const all = buckets(before, after, name, want).map(([to, upTo], at, cumulative) => {
      const [from, below] = cumulative[at - 1] || [0, 0];
      return { from, to: Number.isFinite(to) ? to : from, below, upTo, count: upTo - below };
    });
    const rank = q * (all.at(-1)?.upTo ?? 0);
    if (rank <= 0) return NaN;
    const found = all.find((one) => one.upTo >= rank), { from, to, below, count } = found;
    const seconds = sum(after.series, name + "_sum", want) - sum(before.series, name + "_sum", want);
    const elsewhere = all.filter((one) => one !== found).reduce((total, one) => total + (one.count * (one.from + one.to)) / 2, 0);
    if (elsewhere < seconds / 5) return Math.min(Math.max((seconds - elsewhere) / count, from), to);
    return from + ((to - from) * (rank - below)) / count;
  }

  // ---- words

  const number = (value, digits = 0) =>
    Number.isFinite(value) ? value.toLocaleString("en", { maximumFractionDigits: digits, minimumFractionDigits: 0 }) : "–";
  const rateText = (value) => number(value, value < 10 ? 1 : 0);
  const thousands = (value) => (value >= 10000 ? number(value / 1000) + "k" : rateText(value));
  function time(seconds) {
    if (!Number.isFinite(seconds)) return "–";
    if (seconds < 1e-3) return number(seconds * 1e6) + " µs";
    if (seconds < 1) return number(seconds * 1e3, seconds < 0.01 ? 2 : seconds < 0.1 ? 1 : 0) + " ms";
    return number(seconds, 2) + " s";
  }
  function size(bytes) {
    const units = ["B", "KiB", "MiB", "GiB"];
    let unit = 0;
    while (bytes >= 1024 && unit < 3) { bytes /= 1024; unit++; }
    return number(bytes, unit ? 1 : 0) + " " + units[unit];
  }
  function element(tag, text, attributes = {}) {
    const made = document.createElement(tag);
    made.textContent = text;
    for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
    return made;
  }

  // ---- charts

  const SVG = "http://www.w3.org/2000/svg";
  function svg(tag, attributes, text) {
    const made = document.createElementNS(SVG, tag);
    for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
    if (text !== undefined) made.textContent = text;
    return made;
  }
  // lines: [{label, kind: a|b|c, points: [[secondsAgo, value]]}]
  function draw(id, lines, { log = false, format = rateText } = {}) {
    const chart = byId(id), width = chart.clientWidth || 480, height = chart.clientHeight || 176;
    const left = 52, right = 8, top = 8, bottom = 20;
    const all = lines.flatMap((line) => line.points.map((point) => point[1])).filter((value) => Number.isFinite(value) && (!log || value > 0));
    chart.setAttribute("viewBox", `0 0 ${width} ${height}`);
    chart.replaceChildren();
    chart.previousElementSibling.replaceChildren();
    const last = (line) => (line.points.length ? line.points[line.points.length - 1][1] : NaN);
    chart.setAttribute("aria-label", lines.map((line) => `${line.label} ${format(last(line))}`).join(", "));
    if (!all.length) {
      chart.append(svg("text", { x: width / 2, y: height / 2, "text-anchor": "middle" }, "nothing yet"));
      return;
    }
    let low = log ? 10 ** Math.floor(Math.log10(Math.min(...all))) : 0;
    let high = log ? 10 ** Math.ceil(Math.log10(Math.max(...all) * 1.0001)) : Math.max(...all) * 1.15 || 1;
    // 1, 2 or 5 times a power of ten, at most four of them.
    const decade = 10 ** Math.floor(Math.log10(high / 4));
    const step = decade * [1, 2, 5, 10].find((one) => decade * one * 4 >= high);
    if (!log) high = Math.ceil(high / step) * step;
    const scale = (value) => (log ? Math.log10(Math.max(value, low)) : value);
    const y = (value) => top + (height - top - bottom) * (1 - (scale(value) - scale(low)) / ((scale(high) - scale(low)) || 1));
    const x = (ago) => left + (width - left - right) * (1 - ago / KEEP);
    const ticks = [];
    if (log) for (let at = low; at <= high * 1.01; at *= 10) ticks.push(at);
    else for (let at = 0; at <= high * 1.01; at += step) ticks.push(at);
    for (const at of ticks) {
      chart.append(svg("line", { class: "grid", x1: left, x2: width - right, y1: y(at), y2: y(at) }));
      chart.append(svg("text", { x: left - 6, y: y(at) + 4, "text-anchor": "end" }, format(at)));
    }
    for (const ago of [120, 60, 0]) {
      chart.append(svg("text", { x: x(ago), y: height - 4, "text-anchor": ago === 120 ? "start" : ago ? "middle" : "end" }, ago ? `−${ago} s` : "now"));
    }
    for (const line of lines) {
      let path = "", pen = "M", before = 0;
      for (const [ago, value] of line.points) {
        if (before - ago > WINDOW) pen = "M";
        before = ago;
        if (!Number.isFinite(value) || (log && value <= 0)) { pen = "M"; continue; }
        // One sample alone is a dot.
        path += `${pen}${x(ago).toFixed(1)} ${y(value).toFixed(1)}${pen === "M" ? "h2" : ""}`;
        pen = "L";
      }
      chart.append(svg("path", { class: line.kind, d: path || "M0 0" }));
      const name = `${{ a: "━", b: "╍", c: "┈" }[line.kind]} ${line.label} ${format(last(line))}`;
      chart.previousElementSibling.append(element("span", name, { class: line.kind }));
    }
  }

  // ---- one second

  const samples = []; // {at, series}
  // Storage has no NaN, and may be switched off.
  const stored = (use) => { try { return use(sessionStorage); } catch { return null; } };
  const history = stored((storage) => JSON.parse(storage.getItem("ferry-history"), (_, value) => value ?? NaN)) || [];
  const rate = (before, after, name, want) =>
    Math.max(0, sum(after.series, name, want) - sum(before.series, name, want)) / ((after.at - before.at) / 1000);

  // The rate of a counter of entries in calls, by the mean entries of each method's calls.
  function callRate(before, after, name, want) {
    const methods = want.method ? [want.method] : values(after.series, name, "method");
    return methods.reduce((all, method) => {
      const mean = (count) => count("ferry_batch_entries_sum") / count("ferry_queue_seconds_count");
      const lately = mean((series) => rate(before, after, series, { method }));
      const ever = mean((series) => sum(after.series, series, { method }));
      const entries = [lately, ever].find((value) => Number.isFinite(value) && value >= 1) ?? 1;
      return all + rate(before, after, name, { ...want, method }) / entries;
    }, 0);
  }

  // Errors that concern one caller's own request. A healthy service returns them, so they are no failures.
  const OWN_ERRORS = ["invalid_argument", "not_found", "already_exists", "permission_denied", "failed_precondition", "aborted", "out_of_range", "unauthenticated"];
  // Which of these a timeout gets depends on whether the client or ferry notices it first.
  const GONE = ["cancelled", "deadline_exceeded"];

  // [[status, calls a second]] of the calls that ended without success, batched or not. HTTP/1 has no status.
  const errors = (before, after, want) =>
    values(after.series, "ferry_calls_total", "code").filter((code) => !["ok", "none"].includes(code))
      .map((code) => [code, rate(before, after, "ferry_calls_total", { ...want, code })]).filter(([, value]) => value > 0);
  const byStatus = (pairs) => pairs.map(([code, value]) => `${code.toUpperCase()} ${thousands(value)}/s`).join(", ");
  const total = (pairs) => pairs.reduce((all, [, value]) => all + value, 0);

  // A node has no policy, and so neither windows nor a limit.
  const isNode = (series) => series.some((one) => one.name === "ferry_raft_role") && !series.some((one) => one.name === "ferry_limit");

  function figures(before, after, want = {}) {
    const seconds = (after.at - before.at) / 1000;
    const byCode = errors(before, after, want), answered = byCode.filter(([code]) => !GONE.includes(code));
    // If every answer refuses its credentials, a shared token has probably expired.
    const isLockedOut = answered.every(([code]) => code === "unauthenticated") && !rate(before, after, "ferry_calls_total", { ...want, code: "ok" });
    const isOwn = ([code]) => OWN_ERRORS.includes(code) && !isLockedOut;
    const failures = answered.filter((pair) => !isOwn(pair));
    const limited = (outcome) => rate(before, after, "ferry_limited_calls_total", { ...want, outcome });
    const mean = (name) => {
      const count = sum(after.series, name + "_count", want) - sum(before.series, name + "_count", want);
      return count > 0 ? (sum(after.series, name + "_sum", want) - sum(before.series, name + "_sum", want)) / count : NaN;
    };
    const out = rate(before, after, "ferry_batches_total", want);
    // Without batched calls, as in observe mode, the forwarded ones are all there is to show.
    const forwards = !want.method && !rate(before, after, "ferry_entry_seconds_count") && rate(before, after, "ferry_forwarded_seconds_count") > 0;
    const latency = forwards ? "ferry_forwarded_seconds" : "ferry_entry_seconds";
    return {
      seconds, out, forwards, failures,
      own: answered.filter(isOwn),
      ended: rate(before, after, "ferry_calls_total", want),
      ok: rate(before, after, "ferry_calls_total", { ...want, code: "ok" }),
      // Calls, not entries: a call that brings a hundred entries saves no proposal by that.
      carried: rate(before, after, "ferry_queue_seconds_count", want),
      size: mean("ferry_batch_entries"), upstream: mean("ferry_batch_seconds"),
      p50: quantile(0.5, before, after, latency, want),
      p99: quantile(0.99, before, after, latency, want),
      wait50: quantile(0.5, before, after, "ferry_queue_seconds", want),
      alone50: quantile(0.5, before, after, "ferry_batch_seconds", want),
      alone99: quantile(0.99, before, after, "ferry_batch_seconds", want),
      shed: callRate(before, after, "ferry_entries_shed_total", want) + rate(before, after, "ferry_memory_shed_calls_total", want) + limited("shed"),
      forwarded: rate(before, after, "ferry_forwarded_total"),
      again: ["retry", "bisect", "isolate"].reduce((all, reason) => all + rate(before, after, "ferry_batches_again_total", { reason }), 0),
      errors: total(byCode),
      failed: total(failures),
      gone: total(byCode.filter(([code]) => GONE.includes(code))),
      cancelled: rate(before, after, "ferry_entries_cancelled_total", want) + limited("left") + limited("expired"),
    };
  }

  const unqueued = (value) => (Number.isFinite(value) ? `${time(value)} without the queue` : "no batch answered");

  const LITTLE_SAVED = 25; // per cent, below which the headline says why
  let planned = null; // the last answer of /plan

  const verdict = (one) => ` ${short(one.method)} is ${one.merging ? "merging in part" : "not merging"}: ${one.why_not_merging}.`;

  // Why most calls do not merge, as a sentence; empty if that is not known.
  function whyNot(before, after) {
    if (!planned || planned.bypassed) return "";
    const of = (name, want) => rate(before, after, name, want);
    const callsOf = (one) => ["ferry_queue_seconds_count", "ferry_entries_alone_total", "ferry_observed_calls_total"]
      .reduce((all, name) => all + of(name, { method: "/" + one.method }), 0);
    const [busiest] = planned.methods.toSorted((a, b) => callsOf(b) - callsOf(a));
    const unlisted = of("ferry_forwarded_total") - of("ferry_entries_alone_total") - of("ferry_observed_calls_total");
    if (!busiest || unlisted > callsOf(busiest)) return " Most calls are of methods that the policy does not batch.";
    const method = "/" + busiest.method;
    const [[reason, unbatched] = ["", 0]] = values(after.series, "ferry_entries_alone_total", "reason")
      .map((reason) => [reason, of("ferry_entries_alone_total", { method, reason })]).sort((a, b) => b[1] - a[1]);
    if (2 * unbatched > callsOf(busiest) && !(reason === "unmerged" && busiest.why_not_merging)) return ` Most calls of ${short(method)} are unbatched, because ${REASONS[reason] || "of their encoding or content"}.`;
    return busiest.why_not_merging && !busiest.hot_key ? verdict(busiest) : "";
  }

  // Idle methods, and algorithms other than little, have no such series.
  const pacing = (series, want = {}) => ({
    pace: highest(series, "ferry_limit_pace_seconds", want),
    delay: highest(series, "ferry_limit_queueing_delay_seconds", want),
    atFloor: highest(series, "ferry_limit_at_floor", want) > 0,
  });
  const paceText = ({ pace, atFloor }) => (atFloor ? "at the floor" : time(pace));

  function showPacing(paced) {
    const unknown = Number.isNaN(paced.pace) ? "needs recent batches under the algorithm little" : "";
    say("pace", paceText(paced));
    say("pace-note", unknown || (paced.atFloor ? "a method's partial batches wait for a reply" : "between partial batches, unless a reply comes first"));
    say("delay", time(paced.delay));
    say("delay-note", unknown || "at the upstream, estimated");
  }

  const mostlyFail = (now) => now.failed + now.gone > now.ended / 2;

  // Whether calls wait in a window, at the upstream or in a Raft group.
  const hasWork = (series) => sum(series, "ferry_in_flight") + sum(series, "ferry_queued_entries") > 0
    || sum(series, "ferry_raft_write_requests_total") > sum(series, "ferry_raft_write_success_total") + sum(series, "ferry_raft_write_failures_total");

  function showSuccess(now, stalled) {
    const success = byId("success"), all = now.ok + now.errors;
    // Rounded down, so that 100 % means every call.
    const share = Math.floor(1000 * (now.ok / all)) / 10;
    if (all > 0) success.replaceChildren(element("b", `${number(share, 1)}\u00a0%`), ` of calls succeed: ${rateText(now.ok)} of ${rateText(all)} a second.`);
    else success.replaceChildren(stalled ? element("b", "Calls are waiting, and none was answered.") : "No gRPC call has ended.");
    success.dataset.state = stalled || mostlyFail(now) ? "bad" : now.failed + now.gone > 0 ? "warn" : now.errors > 0 ? "neutral" : "";
    const failed = now.failed, lines = [];
    const shed = now.shed > 0 ? ` Of these, ${rateText(Math.min(now.shed, failed))} are refused for load.` : "";
    if (failed > 0) lines.push(`✕ ${rateText(failed)} calls a second fail: ${byStatus(now.failures)}.${shed}`);
    if (now.gone > 0) lines.push(`✕ ${rateText(now.gone)} callers a second leave or time out. Their writes may still be applied.`);
    say("trouble", lines.join("\n"));
    say("own-errors", now.own.length ? `${rateText(total(now.own))} calls a second get an answer about their request or credentials, which is no outage: ${byStatus(now.own)}.` : "");
  }

  // Each endpoint with its state. The embedded store has none, and is shown by its `name`.
  function showUpstream(name, series) {
    const endpoints = values(series, "ferry_upstream_up", "endpoint").map((endpoint) => {
      const isUp = sum(series, "ferry_upstream_up", { endpoint }) > 0, line = element("div", endpoint + " ");
      line.append(element("span", isUp ? "✓\u00a0up" : "✕\u00a0down", { class: isUp ? "up" : "down" }));
      return line;
    });
    const note = element("div", "Up means reachable, even if calls fail there.", { class: "note" });
    byId("upstream").replaceChildren(...(endpoints.length ? [...endpoints, note] : [name]));
  }

  function show(before, after) {
    const now = figures(before, after), series = after.series, node = isNode(series);
    document.body.classList.toggle("node", node);
    const stalled = !now.ended && hasWork(before.series) && hasWork(series);
    showSuccess(now, stalled);
    const limit = sum(series, "ferry_limit"), flight = sum(series, "ferry_in_flight");
    // Little's law: batches a second times the seconds each is at the upstream.
    const little = now.out * now.upstream;
    const at = Date.now();
    // Forwarded calls reach the upstream one by one, and so do batches that are sent again.
    const sent = node ? now.ended : now.carried + now.forwarded, out = node ? sent : now.out + now.again + now.forwarded;
    // While all calls hang, none ends.
    const calls = now.ended || sent;
    const paced = pacing(series);
    history.push({ at, stalled, calls, requests: out, limit, flight, ...paced, little: now.out ? little : 0, ...now });
    while (at - history[0].at > KEEP * 1000) history.shift();
    stored((storage) => storage.setItem("ferry-history", JSON.stringify(history)));

    const sentence = byId("sentence");
    sentence.replaceChildren();
    const saved = 100 * (1 - out / sent);
    if (now.carried > 0) {
      const forwarded = now.forwarded > 0 ? `, and ${rateText(now.forwarded)} more are forwarded one by one` : "";
      // A call that fails is not saved.
      const saving = stalled || mostlyFail(now) ? "" : `: ${number(Math.max(saved, 0), 1)}\u00a0% of the upstream's calls saved`;
      sentence.append(element("b", number(now.carried)), " calls a second leave as ", element("b", rateText(now.out)),
        " batches of ", element("b", number(now.size, 1)), ` entries on average${forwarded}${saving}.`);
    } else {
      // A node batches nothing, nor does a sidecar that only observes.
      const idle = !(hasWork(series) || now.ended > 0);
      const verb = !node ? "are forwarded" : mostlyFail(now) ? "reach this node" : "are served one by one";
      sentence.append(sent > 0 ? `${rateText(sent)} calls a second ${verb}.`
        : `${idle ? "Idle: no" : "No"} ${node ? "call was answered" : "batch was sent"} in the last ten seconds.`);
    }
    if (saved < LITTLE_SAVED) sentence.append(whyNot(before, after));
    // Calls can queue on one key however well the others merge.
    if (planned) sentence.append(...planned.methods.filter((one) => one.hot_key).map(verdict));
    const most = Math.max(calls, out, 1e-9);
    byId("bar-in").style.width = `${(100 * calls) / most}%`;
    byId("bar-out").style.width = `${(100 * out) / most}%`;
    say("rate-in", rateText(calls) + "/s");
    say("rate-out", rateText(out) + "/s");
    byId("flow").setAttribute("aria-label", `${rateText(calls)} calls a second in, ${rateText(out)} requests a second out`);

    const note = (alone) => (node ? "at this node" : now.forwards ? "of forwarded calls" : now.gone > 0 ? "until the answer, or until the caller left" : unqueued(alone));
    say("p50", time(now.p50)); say("p50-note", note(now.alone50));
    say("p99", time(now.p99)); say("p99-note", note(now.alone99));
    say("limit", number(limit)); say("limit-note", `${number(flight)} in flight${flight > limit ? "; the chart below says why" : ""}`);
    showPacing(paced);
    say("queued", number(sum(series, "ferry_queued_entries")));
    const budget = sum(series, "ferry_memory_limit_bytes");
    const memory = budget > 0 ? `; memory ${size(sum(series, "ferry_memory_used_bytes"))} of ${size(budget)}` : "";
    say("queued-note", size(sum(series, "ferry_queued_bytes")) + memory);
    const perReason = values(series, "ferry_entries_shed_total", "reason")
      .map((reason) => [reason, callRate(before, after, "ferry_entries_shed_total", { reason })])
      .concat([["memory", rate(before, after, "ferry_memory_shed_calls_total")], ["limited", rate(before, after, "ferry_limited_calls_total", { outcome: "shed" })]]).filter(([, value]) => value > 0);
    say("shed", thousands(now.shed) + "/s");
    say("shed-note", perReason.map(([reason, value]) => `${reason} ${thousands(value)}/s`).join(", ") || "none refused for load");
    byId("tile-shed").dataset.state = now.shed > 0 ? "bad" : "";
    say("failed", thousands(now.failed) + "/s");
    say("failed-note", byStatus(now.failures) || (now.gone > 0 ? "apart from timeouts" : "none"));
    byId("tile-failed").dataset.state = now.failed > 0 ? "bad" : "";
    say("cancelled", rateText(now.gone) + "/s");
    say("cancelled-note", now.gone > 0 ? `${rateText(Math.min(now.cancelled, now.gone))}/s dropped unsent; the rest may be applied` : "none");
    byId("tile-cancelled").dataset.state = now.gone > 0 ? "bad" : "";
    const ghosts = sum(series, "ferry_ghosts_total");
    say("ghosts", number(ghosts));
    byId("tile-ghosts").dataset.state = ghosts > 0 ? "bad" : "";
    methods(before, after);
    groups(before, after);
    charts();
  }

  function charts() {
    const end = Date.now(), recent = history.filter((one) => end - one.at <= KEEP * 1000);
    const line = (label, kind, of) => ({ label, kind, points: recent.map((one) => [(end - one.at) / 1000, of(one)]) });
    draw("chart-rate", [line("calls", "a", (one) => one.calls), line("requests", "b", (one) => one.requests)], { log: true, format: thousands });
    draw("chart-limit", [line("limit", "a", (one) => one.limit), line("in flight", "b", (one) => one.flight), line("average", "c", (one) => one.little)], { format: (value) => number(value, 1) });
    const ms = (value) => number(value, value < 1 ? 2 : value < 10 ? 1 : 0);
    draw("chart-latency", [line("p50", "a", (one) => one.p50 * 1e3), line("p99", "b", (one) => one.p99 * 1e3), line("upstream", "c", (one) => one.alone50 * 1e3)], { log: true, format: ms });
    // The tab's storage turns NaN into null.
    draw("chart-pace", [line("pace", "a", (one) => (one.pace ?? NaN) * 1e3), line("queueing delay", "b", (one) => (one.delay ?? NaN) * 1e3)], { format: ms });
    draw("chart-size", [line("entries", "a", (one) => one.size)], { format: (value) => number(value, value < 10 ? 1 : 0) });
  }

  function rows(id, made, columns, empty) {
    const body = byId(id);
    // A phone shows a row as a list, each figure behind its column's name.
    const heads = body.parentNode.querySelectorAll("th");
    body.replaceChildren();
    for (const cells of made) {
      const row = document.createElement("tr");
      cells.forEach((cell, at) => row.append(element("td", cell, at ? { "data-name": heads[at].textContent, class: heads[at].className } : { title: cell })));
      // A long method name breaks after its service.
      row.firstChild.replaceChildren(...cells[0].split(/(?<=\/)/).flatMap((part) => [part, document.createElement("wbr")]));
      // All figures are zero: a phone then shows only the name.
      if (cells.slice(1).every((cell) => cell === "0" || cell === "–")) row.dataset.idle = "";
      body.append(row);
    }
    if (!made.length) body.append(element("tr", "")), body.firstChild.append(element("td", empty, { colspan: columns }));
  }

  // Without the package: the page is narrow, and methods rarely share a name.
  const short = (method) => method.replace(/^\//, "").replace(/^.*\.([^.]+\/)/, "$1");

  const CLOSED_BY = { ready: "the limit allowed it", full: "full", linger: "linger ended", deadline: "deadline was near", drain: "shutting down" };

  function methods(before, after) {
    const called = values(after.series, "ferry_calls_total", "method").filter((method) => sum(after.series, "ferry_calls_total", { method }) > 0);
    const ruled = ["ferry_entries_total", "ferry_observed_calls_total"].flatMap((name) => values(after.series, name, "method"));
    const names = called.concat(ruled);
    const all = [...new Set(names)].map((method) => {
      const of = figures(before, after, { method });
      const unbatched = rate(before, after, "ferry_entries_alone_total", { method }) + rate(before, after, "ferry_observed_calls_total", { method });
      const total = ["ferry_entries_total", "ferry_entries_alone_total", "ferry_observed_calls_total"].reduce((total, name) => total + sum(after.series, name, { method }), 0);
      const calls = Math.max(of.ended, of.carried);
      // Unbatched calls are counted by their entries.
      return { method, of, unbatched: ruled.includes(method) ? Math.min(unbatched, calls) : calls, calls, total };
    }).sort((a, b) => b.calls - a.calls || b.total - a.total);
    rows("method-rows", all.map(({ method, of, unbatched, calls }) => {
      const closed = values(after.series, "ferry_batches_total", "closed_by")
        .map((why) => [why, rate(before, after, "ferry_batches_total", { method, closed_by: why })])
        .filter(([, value]) => value > 0).sort((a, b) => b[1] - a[1])
        .map(([why, value]) => `${CLOSED_BY[why] || why} (${number((100 * value) / of.out)}\u00a0%)`);
      const paced = pacing(after.series, { method });
      return [method === "other" ? "all other methods" : short(method), rateText(calls), rateText(unbatched), rateText(of.out), number(of.size, 1),
        time(of.p50), time(of.p99), time(of.wait50), paceText(paced), time(paced.delay), rateText(of.shed), rateText(of.errors), closed.join(", ") || "–"];
    }), 13, "No method is batched.");
  }

  function groups(before, after) {
    const all = values(after.series, "ferry_raft_write_requests_total", "group");
    byId("groups-section").hidden = !all.length;
    const role = (group) => values(after.series, "ferry_raft_role", "role").find((role) => sum(after.series, "ferry_raft_role", { group, role })) || "–";
    const leader = (group) => (sum(after.series, "ferry_raft_has_leader", { group }) ? `node ${sum(after.series, "ferry_raft_leader", { group })}` : "none");
    byId("role").hidden = !isNode(after.series);
    say("role", all.length === 1 ? `Role: ${role(all[0])}. Leader: ${leader(all[0])}.`
      : `This node leads ${all.filter((group) => role(group) === "leader").length} of ${all.length} Raft groups.`);
    // With a single group, the limit has no group label.
    const only = !values(after.series, "ferry_limit", "group").length;
    rows("group-rows", all.map((group) => {
      const want = { group };
      const q = (at, name) => time(quantile(at, before, after, name, want));
      return [group, role(group), leader(group), rateText(rate(before, after, "ferry_raft_write_requests_total", want)), rateText(rate(before, after, "ferry_raft_write_failures_total", want)),
        q(0.5, "ferry_raft_write_seconds"), q(0.5, "ferry_raft_log_append_seconds"), q(0.99, "ferry_raft_log_append_seconds"), q(0.5, "ferry_raft_apply_batch_seconds"),
        number(sum(after.series, "ferry_raft_apply_lag", want)), ...["ferry_limit", "ferry_in_flight"].map((name) => number(sum(after.series, name, only ? {} : want)))];
    }), 12, "No group.");
    const [durable, syncs] = ["sum", "count"].map((end) => rate(before, after, "ferry_raft_proposals_per_sync_" + end));
    say("sync-note", syncs > 0 ? `One log serves all groups: ${rateText(syncs)} syncs a second, ${number(durable / syncs, 1)} proposals per sync, sync p99 ${time(quantile(0.99, before, after, "ferry_raft_log_sync_seconds"))}.` : "");
  }

  // ---- the loop

  let paused = false, busy = false, turn = 0;
  const state = (kind, text) => { byId("state").dataset.state = kind; say("state", text); };
  async function text(path) {
    const answer = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(3000) });
    return { ok: answer.ok, status: answer.status, body: await answer.text() };
  }

  async function sample() {
    const [metrics, ready] = await Promise.all([text("metrics"), text("ready")]);
    if (!metrics.ok) throw new Error(`/metrics answered ${metrics.status}`);
    const after = { at: performance.now(), series: parse(metrics.body) };
    samples.push(after);
    // No figure spans a time in which this page was hidden or paused, or a restart of ferry,
    // which then counts from zero.
    const counted = (one) => sum(one.series, "ferry_calls_total");
    while (after.at - samples[0].at > (WINDOW + 1) * 1000 || counted(samples[0]) > counted(after)) samples.shift();
    if (samples.length > 1) show(samples[0], after);
    const now = samples.length > 1 && history[history.length - 1];
    const but = !now ? "" : now.shed > 0 ? ", but calls are shed" : now.failed > 0 ? ", but calls fail"
      : now.stalled || mostlyFail(now) ? ", but calls get no answer" : "";
    state(ready.ok && !but ? "good" : "warn", ready.ok ? `ready${but}` : ready.body.trim() || "not ready");
    say("fresh", `sampled ${new Date().toLocaleTimeString()}`);
  }

  async function slowly() {
    const optional = async (path, use) => {
      const answer = await text(path).catch(() => ({ ok: false }));
      if (answer.ok) use(answer.body);
    };
    await optional("debug/recent", recent);
    // A node has no policy, and is not asked for one.
    const last = samples[samples.length - 1];
    const sidecar = last && last.series.some((one) => one.name === "ferry_limit");
    byId("policy-section").hidden = !sidecar;
    if (sidecar) await optional("policy", (body) => policy(body, last.series));
    if (sidecar) await optional("plan", (body) => plan(JSON.parse(body), last.series));
  }

  const REASONS = {
    metadata: "they carry metadata that the policy sends unbatched",
    unmerged: "the waiting calls could not share a batch: each had its own metadata or fields, or all had one key",
    unknown_field: "they set a field that the descriptors lack or the batch cannot carry",
    unbatchable_if: "they meet an unbatchable_if condition",
    partitions: "more kinds of call waited than queue.max_partitions allows",
    unanswered: "the batch's reply had nothing for them, so they were sent again",
    doubt: "their parts of a reply may have been others', so they were sent again",
    suspended: "merging was suspended",
    sequence: "they belong to a model's sequence",
    unreadable: "they do not parse as the descriptors say",
    too_large: "they exceed max_message_bytes",
    duplicate_key: "one call has the same key twice",
    empty: "they have no entries",
    bypass: "the bypass was on",
  };

  // What /plan knows: the forecast, the reasons for unbatched calls, and what to do next.
  function plan(told, series) {
    planned = told;
    const headline = (id, lines) => { say(id, lines.join("\n")); byId(id).hidden = !lines.length; };
    headline("cause", told.causes);
    headline("bypass", told.bypassed ? told.states : []);
    const item = (name, text, code) => {
      const made = element("li", "");
      made.append(element("b", name), `: ${text} `, ...(code ? [element("code", code)] : []));
      return made;
    };
    const list = (id, items) => { byId(id).replaceChildren(...items); byId(id + "-section").hidden = !items.length; };
    const observed = told.methods.filter((one) => one.mode === "observe");
    const forecasts = observed.filter((one) => one.forecast).sort((a, b) => b.forecast.calls - a.forecast.calls);
    list("forecast", forecasts.map(({ method, forecast: { calls, calls_saved: [present, most] }, linger_forecast: linger }) =>
      item(short(method), `At the present load, batching would save ${present ? `${number(present)} of ${number(calls)} calls` : "nothing"}.`
        + (most > present ? ` If the upstream is the bottleneck, it would save up to ${number(most)}.` : "")
        + ` A fixed linger of ${linger.linger_ms} ms would save ${number(linger.calls_saved)}.`)));
    say("assumption", forecasts.length ? forecasts[0].forecast.assumption : "");
    const reasons = told.methods.flatMap((one) => Object.entries((one.mode === "observe" && one.observed ? one.observed : one).alone)
      .map(([reason, count]) => ({ method: one.method, reason, count }))).sort((a, b) => b.count - a.count);
    const merging = (one) => one.why_not_merging ? `${one.merging ? "merging in part" : "not merging"}: ${one.why_not_merging}.` : "merging.";
    const audits = (one) => one.audits ? ` Audits: ${number(one.audits.same)} same, ${number(one.audits.different)} different.` : "";
    list("merging", told.methods.map((one) => item(short(one.method), merging(one) + audits(one))));
    list("unbatched", [
      ...told.separating_keys.map((one) => item(one.key, `${one.effect}. ${one.advice}`, one.yaml)),
      ...reasons.map(({ method, reason, count }) => item(short(method), `${number(count)} entries since start, because ${REASONS[reason] || "of their encoding or content"} (${reason}).`)),
    ]);
    const called = ["ferry_entries_total", "ferry_forwarded_total"].some((name) => sum(series, name) > 0);
    const listed = ["ferry_entries_total", "ferry_entries_alone_total", "ferry_observed_calls_total", "ferry_limited_calls_total"].some((name) => sum(series, name) > 0);
    const next = /^not ready: (shutting down|draining)/.test(byId("state").textContent) ? ""
      : byId("state").textContent.startsWith("not ready") ? "Start the upstream, or correct its address in the policy."
      : told.bypassed ? "When the incident is over, send POST /bypass with the body off."
      : told.refused.length ? `Correct the policy, which was refused: ${told.refused.join("; ")}`
      : told.pending.length ? "Enable server reflection at the upstream, or see the log. Until its descriptors are read, all calls are forwarded."
      : !called ? `Point a client at ${byId("listeners").textContent}.`
      : !told.methods.length && !listed ? "No method batches. Write a policy with: ferry init --upstream URL"
      : !listed ? "Calls arrive, but none of a method in the policy. Compare its selectors with what clients call."
      : forecasts.length ? "If the forecast is worth it, run ferry verify --upstream STAGING_URL --write, which sets mode: enforce."
      : "";
    say("next", next && `Next: ${next}`);
  }

  function policy(body, series) {
    const told = JSON.parse(body), at = byId("reloads");
    const { version, policy: file, listeners, upstream } = told.about;
    say("version", version); say("policy-file", file); say("listeners", listeners.join(", "));
    showUpstream(upstream, series);
    byId("about").hidden = false;
    say("policy", typeof told.policy === "string" ? told.policy : JSON.stringify(told.policy, null, 2));
    at.replaceChildren(...told.reloads.slice(-5).reverse().map((one) =>
      element("p", `${one.accepted ? "✓ reloaded" : "✕ refused"} ${new Date(one.unix_seconds * 1000).toLocaleTimeString()} (${one.cause})${one.faults.length ? ": " + one.faults.join("; ") : ""}`,
        one.accepted ? {} : { class: "failed" })));
    if (!told.reloads.length) at.append(element("p", "Not reloaded since ferry started."));
  }

  function recent(body) {
    const at = byId("recent");
    const told = JSON.parse(body).batches || [];
    at.replaceChildren(...(told.length ? told.slice(0, 50) : [null]).map((one) => {
      if (!one) return element("p", "None recorded.");
      const parts = Object.entries(one.seconds || {}).map(([stage, value]) => `${stage} ${time(value)}`).join(" · ");
      const isOwn = OWN_ERRORS.includes(one.status?.toLowerCase());
      const told = element("p", "", one.outcome === "committed" || isOwn ? {} : { class: "failed" });
      const what = one.outcome === "committed" ? "slow" : isOwn ? `answered with ${one.status}:` : `✕ failed with ${one.status}:`;
      told.append(element("b", `${what} ${short(one.method)}`), `, ${one.entries} entries, ${time(one.seconds_ago)} ago: ${parts}`);
      return told;
    }));
  }

  async function tick() {
    if (paused || busy || document.hidden) return;
    busy = true;
    try {
      await sample();
      if (turn++ % 2 === 0) await slowly();
    } catch (error) {
      state("bad", "the admin address does not answer");
    }
    busy = false;
  }

  byId("pause").addEventListener("click", (event) => {
    paused = !paused;
    event.target.setAttribute("aria-pressed", String(paused));
    event.target.textContent = paused ? "Resume" : "Pause";
  });
  document.addEventListener("visibilitychange", tick);
  if (history.length) charts();
  setInterval(tick, 1000);
  tick();
})();
