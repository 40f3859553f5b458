// Polls status, instances, namespaces, metrics and the ceiling. Whatever comes from the manager is set as text, never as markup.
(() => {
  const PERIOD_MS = 2000, CEILING_MS = 10000, TIMEOUT_MS = 10000, STATUS_MS = 3000, SAMPLES = 300, NAMESPACES = 20, DIFFERENCES = 8;
  const DEMAND = "orbitkv_demand_blocks_total", HITS = "orbitkv_demand_hit_blocks_total", LOOKUPS = "orbitkv_lookup_blocks_total";
  const KINDS = { restores: "The figures count restores and leases.", lookups: "The figures count plain lookups.", mixed: "The figures count plain lookups on some managers, and restores on the others." };
  const TIER_NAMES = { ram: "DRAM", ssd: "SSD", remote: "peers", shared: "the shared tier" };
  const DRAIN_STATES = { timed_out: "ran out of time", no_peer: "no peer takes blocks" };
  const MISS_REASONS = { not_cached: "No tier had the block, or an earlier one of its prefix.", budget: "The query budget had no room.",
    pool_full: "The whole pool was pinned.", deadline: "The block would have arrived too late.", cancelled: "The engine cancelled the query.",
    ssd_failed: "The SSD tier failed or stalled.", peer_failed: "A peer failed or stalled.", shared_failed: "The shared tier failed or was skipped." };
  const speed = (v) => bytes(v) + "/s";
  let samples = [], token = "", ceilingDue = 0;
  try { token = sessionStorage.getItem("orbitkv-token") || ""; } catch { /* storage is turned off */ }

  async function get(path, timeoutMs = TIMEOUT_MS) {
    const headers = token ? { Authorization: "Bearer " + token } : {};
    const reply = await fetch(path, { headers, cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
    if (!reply.ok) throw new Error(`/${path}: status ${reply.status}`, { cause: reply.status });
    return reply.text();
  }
  // Returns a function from a metric's name to its [first label value, number] pairs.
  function parseMetrics(text) {
    const series = new Map();
    for (const [, name, label, value] of text.matchAll(/^(\w+)(?:\{\w+="([^"]*)".*\})? (\S+)$/gm)) {
      series.set(name, [...(series.get(name) || []), [label, Number(value)]]);
    }
    return (name) => series.get(name) || [];
  }
  const total = (metrics, name) => sum(metrics(name).map(([, value]) => value));
  // On a phone, a table of the class "stack" shows each cell with the title of its column.
  function fill(id, rows) {
    const titles = [...$(id).tHead.rows[0].cells].map((cell) => cell.textContent);
    $(id).tBodies[0].replaceChildren(...rows.map((cells) => {
      const row = node("tr");
      cells.forEach((cell, i) => cell.setAttribute("data-label", titles[i]));
      row.append(...cells);
      return row;
    }));
  }

  function drawPrompts(metrics) {
    const tokens = new Map(metrics("orbitkv_prompt_tokens_total")), all = sum([...tokens.values()]);
    $("prompts-box").hidden = all === 0;
    if (all === 0) return;
    facts($("prompts"), [["Engine cache", "engine"], ["OrbitKV", "orbitkv"], ["Prefill", "prefill"]].map(([name, source]) => [name, percent(tokens.get(source) / all)]));
    $("prompts-note").textContent = `Shares of ${count(all)} prompt tokens. OrbitKV serves a prefix once an engine has evicted it, restarted, or never had it.`;
  }

  function drawFigures(metrics, shared) {
    const value = (name) => total(metrics, "orbitkv_" + name), asked = total(metrics, DEMAND);
    const share = (blocks) => (asked > 0 ? percent(blocks / asked) : "–");
    const hits = metrics(HITS).filter(([tier]) => shared || tier !== "shared");
    const wanted = value("prompt_wanted_tokens_total"), lookedUp = total(metrics, LOOKUPS);
    facts($("figures"), [["Token hit rate", wanted > 0 ? percent(value("prompt_usable_tokens_total") / wanted) : "–"],
      ["Block hit rate", share(sum(hits.map(([, blocks]) => blocks)))], ...hits.map(([tier, blocks]) => ["From " + (TIER_NAMES[tier] || tier), share(blocks)]),
      ...(lookedUp > 0 ? [["Lookup hit rate", percent(new Map(metrics(LOOKUPS)).get("hit") / lookedUp)]] : [])]);
    const tokens = wanted > 0 ? `Engines looked up ${count(wanted)} prompt tokens that they lacked.` : "No engine has reported its prompt tokens.";
    $("figures-note").textContent = `${tokens} The sources are shares of ${count(asked)} queried blocks. Those are of restores and leases${lookedUp > 0 ? `; plain lookups asked for ${count(lookedUp)} blocks` : ""}.`;
    const ssdBytes = value("ssd_capacity_bytes"), idleSeconds = new Map(metrics("orbitkv_eviction_age_seconds_sum"));
    const ages = metrics("orbitkv_eviction_age_seconds_count").filter(([, blocks]) => blocks > 0)
      .map(([tier, blocks]) => [`Mean eviction age, ${TIER_NAMES[tier]}`, ago(Math.round(idleSeconds.get(tier) / blocks))]);
    facts($("store"), [["Pool", `${bytes(value("pool_used_bytes"))} of ${bytes(value("pool_capacity_bytes"))}`],
      ["Blocks in the pool", count(value("cache_resident_blocks"))], ["Pinned", bytes(value("pool_pinned_bytes"))],
      ["Retained", `${bytes(value("pool_retained_bytes"))} in ${count(value("retentions"))} retention(s)`], ["Blocks evicted", count(value("cache_block_evictions_total"))], ...ages,
      ["SSD", ssdBytes > 0 ? `${bytes(value("ssd_used_bytes"))} of ${bytes(ssdBytes)}` : "not configured"], ["GPUs", count(value("gpus"))],
      ...(shared ? [["Shared tier", `${bytes(value("shared_read_bytes_total"))} read, ${bytes(value("shared_write_bytes_total"))} written`]] : [])]);
  }

  function drawMisses(metrics) {
    const misses = metrics("orbitkv_demand_missed_blocks_total").filter(([, blocks]) => blocks > 0), all = sum(misses.map(([, blocks]) => blocks));
    $("misses-box").hidden = misses.length === 0;
    fill("misses", misses.sort((a, b) => b[1] - a[1]).map(([reason, blocks]) => {
      const name = node("td", { class: "name" }, reason);
      name.append(node("span", { class: "addr" }, MISS_REASONS[reason] || ""));
      return [name, node("td", { class: "num" }, count(blocks)), node("td", { class: "num" }, percent(blocks / all))];
    }));
    // Each tier counts a block that it lacks as not_found, or as stale if it has just left. Neither is a failure.
    const failures = ["remote", "ssd", "shared"].flatMap((tier) => metrics(`orbitkv_${tier}_misses_total`)
      .filter(([reason, queries]) => reason !== "not_found" && reason !== "stale" && queries > 0).map(([reason, queries]) => [`${TIER_NAMES[tier]}: ${reason}`, count(queries)]));
    $("failures-box").hidden = failures.length === 0;
    facts($("failures"), failures);
  }

  function drawTraffic(metrics) {
    const names = [DEMAND, HITS, "orbitkv_load_bytes_total", "orbitkv_save_bytes_total", "orbitkv_remote_fetch_bytes_total",
      "orbitkv_prompt_wanted_tokens_total", "orbitkv_prompt_usable_tokens_total"];
    const sample = [performance.now(), ...names.map((name) => total(metrics, name))];
    const restarted = samples.length > 0 && samples.at(-1).some((value, i) => value > sample[i]);
    samples = restarted ? [sample] : [...samples.slice(-SAMPLES), sample];
    const growth = (i) => samples.slice(1).map((s, k) => s[i] - samples[k][i]), ms = growth(0);
    const rate = (i) => growth(i).map((value, k) => (1000 * value) / Math.max(ms[k], 1));
    const ratio = (hits, asked) => asked.map((all, k) => (all > 0 ? Math.min(hits[k] / all, 1) : null));
    drawChart("hits", [ratio(growth(7), growth(6)), ratio(growth(2), growth(1))], ms, percent, 1);
    drawChart("engines", [rate(3), rate(4)], ms, speed);
    drawChart("peers", [rate(5)], ms, speed);
  }

  function drawCurve(metrics) {
    const points = metrics("orbitkv_predicted_hit_ratio"), pool = total(metrics, "orbitkv_pool_capacity_bytes"), svg = $("chart-curve");
    $("curve-box").hidden = total(metrics, "orbitkv_prediction_queried_blocks") === 0;
    const x = (i) => 35 + (350 * i) / (points.length - 1), y = (ratio) => 138 - 120 * ratio;
    const label = (i, at, text) => shape("text", { x: x(i), y: at, "text-anchor": "middle", class: points[i][0] === "1" ? "own" : "" }, text);
    svg.replaceChildren(...[0, 0.5, 1].map((v) => shape("line", { x1: 4, x2: 416, y1: y(v), y2: y(v), class: "grid" })),
      shape("polyline", { points: points.map(([, ratio], i) => `${x(i)},${y(ratio)}`).join(" "), class: "line" }),
      ...points.flatMap(([scale, ratio], i) => [shape("circle", { cx: x(i), cy: y(ratio), r: scale === "1" ? 4.5 : 3, class: scale === "1" ? "n1" : "n0" }),
        label(i, y(ratio) - 8, percent(ratio)), label(i, 153, bytes(scale * pool)), label(i, 165, scale === "1" ? "now" : "× " + scale)]));
    svg.setAttribute("aria-label", points.map(([scale, ratio]) => `${bytes(scale * pool)}: ${percent(ratio)}`).join(", "));
  }

  function drawPooling(pooling, metrics) {
    const size = (name) => bytes(total(metrics, "orbitkv_pooling_" + name)), drain = pooling?.drain;
    $("pooling-box").hidden = !pooling;
    facts($("pooling"), !pooling?.enabled ? [["Pooling", "off"]] : [["Surplus copies", size("surplus_bytes")],
      ["Moved out", size("moved_bytes_total")], ["Moved in", size("received_bytes_total")],
      ...(drain ? [["Drain", DRAIN_STATES[drain.state] || drain.state], ["Handed over", bytes(drain.moved_bytes)],
        ["Already on peers", bytes(drain.duplicate_bytes)], ["Refused by peers", bytes(drain.refused_bytes)], ["Left", bytes(drain.left_bytes)]] : [])]);
  }

  function stateOf(member) {
    if (!member) return node("td", { class: "state bad" }, "✕ absent");
    if (member.link_problem) return node("td", { class: "state bad" }, "✕ link problem");
    return member.recent_reads.slow ? node("td", { class: "state bad" }, "▲ slow") : node("td", { class: "state" }, "● member");
  }

  // Returns the catalog nodes that are absent.
  function drawMembers(cluster) {
    const members = new Map(cluster.members.map((m) => [m.node_id, m]));
    const shards = new Map(cluster.placement.current.nodes.filter((n) => n.shards.length).map((n) => [n.node_id, n.shards.length]));
    const ids = [...new Set([...members.keys(), ...shards.keys(), ...cluster.departed])].sort();
    fill("members", ids.map((id) => {
      const member = members.get(id), name = node("td", { class: "name" }, id), addr = node("span", { class: "addr" });
      if (id === cluster.node_id) name.append(node("span", { class: "faint" }, " (this manager)"));
      if (member) { // the manager has checked that an endpoint is an IP address and a port
        const href = `//${member.endpoint.replace(/\d+$/, member.http_port)}/ui`;
        addr.append(member.http_port && id !== cluster.node_id ? node("a", { href, rel: "noreferrer" }, member.endpoint) : member.endpoint);
      }
      name.append(addr);
      const reads = member?.recent_reads, figures = [String(shards.get(id) || 0), reads?.bytes ? bytes(reads.bytes) : "–",
        reads?.bytes_per_second ? speed(reads.bytes_per_second) : "–", reads?.fetches ? `${count(reads.failures)} of ${count(reads.fetches)}` : "–"];
      return [name, stateOf(member), ...figures.map((text) => node("td", { class: "num" }, text))];
    }));
    const seconds = cluster.members[0]?.recent_reads.window_seconds;
    $("members-note").textContent = seconds ? `The figures cover this manager's reads from each member in the last ${ago(seconds)}.` : "";
    return ids.filter((id) => !members.has(id) && shards.has(id));
  }

  function drawNamespaces(all) {
    const stored = (n) => n.block_bytes * (n.blocks + n.ssd_blocks);
    $("models-box").hidden = all.length === 0;
    $("models-title").textContent = all.length > NAMESPACES ? `The ${NAMESPACES} largest of ${all.length} namespaces` : "Namespaces";
    fill("models", all.sort((a, b) => stored(b) - stored(a)).slice(0, NAMESPACES).map((n) => {
      const name = node("td", { class: "name" }, n.model || "unnamed");
      name.append(node("span", { class: "addr" }, n.name.slice(0, 12)));
      const figures = [bytes(n.block_bytes * n.blocks), bytes(n.block_bytes * n.ssd_blocks), String(n.instances.length)];
      return [name, ...figures.map((text) => node("td", { class: "num" }, text))];
    }));
  }

  function drawWarnings({ gpus, rdma, staging, shared, ssd_problems, cluster }) {
    const warnings = [...(gpus?.problems || []).map((p) => "GPU: " + p), ...(rdma?.problems || []).map((p) => "Peers: " + p)];
    warnings.push(...(shared?.problems || []).map((p) => "Shared tier: " + p));
    warnings.push(...(ssd_problems || []).map((p) => "SSD tier: " + p));
    warnings.push(...(cluster?.members || []).filter((m) => m.link_problem).map((m) => `${m.node_id} at ${m.endpoint} ${m.link_problem}`));
    for (const { node_id, recent_reads: reads } of (cluster?.members || []).filter((m) => m.recent_reads.slow)) {
      warnings.push(`${node_id} is slow: it sends ${speed(reads.bytes_per_second)}, and the median peer ${speed(reads.median_bytes_per_second)}; check its network link and its load`);
    }
    if (cluster?.placement.never_joined) warnings.push(`None of the listed catalog nodes (${cluster.placement.never_joined.join(", ")}) has ever joined this cluster; check --cluster-name`);
    if (staging) warnings.push(`Staging: ${staging.engines} engine process(es) copy through host memory, which is slower: ${staging.reason}`);
    $("warnings").hidden = warnings.length === 0;
    $("warnings").replaceChildren(...warnings.flatMap((text) => [node("br"), text + "."]).slice(1));
  }

  // An adapter's identity as a map of settings, without those that differ within one engine. cli/_identities.py does the same.
  function settingsOf(row) {
    const { settings, part, layers, pool, ...rest } = JSON.parse(row.identity), all = { share: "exact", ...settings, ...rest, tenant: row.tenant };
    if (Array.isArray(all.weights)) [all.weights, all.weight_version] = all.weights;
    for (const name of ["tensor_rank", "pipeline_rank", "context_rank"].filter((each) => all[each])) all[name] = all[name][1];
    return new Map(Object.entries(all).map(([name, value]) => [name, JSON.stringify(value)]));
  }

  function drawDifferences({ identities, truncated }) {
    const firsts = [], sentences = new Map();
    for (const row of identities) {
      let settings;
      try { settings = settingsOf(row); } catch { continue; } // it is not an adapter's
      if (!settings.has("weights")) continue;
      const first = firsts.find((f) => f.settings.get("weights") === settings.get("weights")) || firsts.find((f) => f.model && f.model === row.model);
      if (first?.settings.get("weights") !== settings.get("weights")) firsts.push({ ...row, settings });
      const values = (name) => [first.settings, settings].map((each) => each.get(name) ?? "default");
      const names = first ? [...new Set([...first.settings.keys(), ...settings.keys()])].filter((name) => values(name)[0] !== values(name)[1]) : [];
      const what = names.map((name) => (values(name).some((v) => v.length > 60 || /[0-9a-f]{32}/.test(v)) ? name : `${name} (${values(name).join(" and ")})`)).join(", ");
      const key = `${settings.get("weights")} ${what}`;
      if (what && !sentences.has(key)) sentences.set(key, `${first.id} on ${first.node_id} and ${row.id} on ${row.node_id} run one model but share no blocks. They differ in ${what}.`);
    }
    const lines = [...[...sentences.values()].slice(0, DIFFERENCES), ...(truncated ? ["Some engines were not compared, because there are too many kinds."] : [])];
    $("differences").hidden = lines.length === 0;
    $("differences").replaceChildren(...lines.flatMap((text) => [node("br"), text]).slice(1));
  }

  // The manager asks its peers for this, which can take seconds, so the rest of the page does not wait.
  async function refreshCeiling(inCluster) {
    ceilingDue = Infinity;
    try {
      const [c, engines] = (await Promise.all([get("ceiling"), get("identities/cluster")])).map((text) => JSON.parse(text));
      drawDifferences(engines);
      const share = (blocks) => (c.blocks > 0 ? percent(blocks / c.blocks) : "–");
      $("ceiling-title").textContent = `${inCluster ? "The whole cluster" : "This manager"} in the last ${c.window_seconds / 60} minutes${c.partial ? " (partial)" : ""}`;
      facts($("ceiling"), [["Hit rate", share(c.hit_blocks)], ["Ceiling", share(c.hit_blocks + c.evicted_blocks)],
        ["Evicted", share(c.evicted_blocks)], ["New", share(c.new_blocks)], ["Skipped", share(c.skipped_blocks)], ["Failed", share(c.failed_blocks)]]);
      $("ceiling-conclusion").textContent = c.conclusion;
      const missing = c.missing.length ? [`Missing: ${c.missing.map((m) => `${m.node_id} (${m.reason})`).join(", ")}${c.missing_members > c.missing.length ? " and others" : ""}.`] : [];
      $("ceiling-note").textContent = [`Shares of ${count(c.blocks)} blocks. The ceiling is the hit rate with unlimited capacity.`, KINDS[c.kind], ...c.notes, ...missing].join(" ");
      $("ceiling-box").hidden = false;
    } catch (e) {
      $("ceiling-note").textContent = `These figures are out of date (${e.message}).`;
    }
    ceilingDue = performance.now() + CEILING_MS;
  }

  function notify(text) {
    $("notice").hidden = !text;
    $("notice").textContent = text;
  }
  async function refresh() {
    try {
      const [statusText, instances, namespaces, metricsText] = await Promise.all([get("status", STATUS_MS), get("instances"), get("namespaces"),
        get("metrics").catch((e) => (e.cause === 404 ? "" : Promise.reject(e)))]);
      const status = JSON.parse(statusText), cluster = status.cluster, metrics = parseMetrics(metricsText);
      for (const id of ["hits", "traffic", "store"]) $(id + "-title").parentNode.hidden = !metricsText;
      $("no-metrics").hidden = Boolean(metricsText);
      const absent = cluster ? drawMembers(cluster) : [];
      $("main").hidden = false;
      $("members-box").hidden = !cluster;
      $("node-id").textContent = cluster ? cluster.node_id : "standalone";
      $("summary").textContent = `${status.problem ? "not ready" : "ready"}, ${cluster?.pooling.drain ? "draining, " : ""}${cluster ? `cluster ${cluster.name}, ` : ""}version ${status.version}`;
      notify(status.problem ? `Not ready: ${status.problem}.` : absent.length ? `Absent catalog nodes: ${absent.join(", ")}. ${absent.length < cluster.placement.current.replicas ? "Other replicas answer" : "Most remote lookups miss"}.` : "");
      drawWarnings(status);
      drawPrompts(metrics);
      drawFigures(metrics, status.shared);
      if (performance.now() >= ceilingDue) refreshCeiling(Boolean(cluster));
      drawMisses(metrics);
      drawTraffic(metrics);
      drawCurve(metrics);
      drawPooling(metricsText ? cluster?.pooling : null, metrics);
      drawNamespaces(JSON.parse(namespaces).namespaces);
      fill("engines", JSON.parse(instances).instances.map((e) => [node("td", { class: "name" }, e.id + (e.staging ? " (staging)" : "")),
        node("td", { class: "num" }, String(e.pid)), node("td", { class: "num" }, bytes(e.leased_bytes))]));
    } catch (e) {
      if (e.cause === 401 || e.cause === 403) { // polling resumes when the form is sent
        $("login").hidden = false;
        $("main").hidden = true;
        $("summary").textContent = "a token is needed";
        return notify(e.cause === 403 ? "This page needs a token with the admin scope." : token ? "The manager rejected this token." : "");
      }
      $("summary").textContent = "not answering";
      notify(`Cannot read from the manager (${e.message}).${$("main").hidden ? "" : " The figures below are out of date."}`);
    }
    setTimeout(refresh, PERIOD_MS);
  }
  $("login").addEventListener("submit", (event) => {
    event.preventDefault();
    token = $("token").value.trim().replace(/^Bearer\s+/i, "");
    $("token").value = "";
    $("login").hidden = true;
    try { sessionStorage.setItem("orbitkv-token", token); } catch { /* then a reload asks again */ }
    refresh();
  });
  refresh();
})();
