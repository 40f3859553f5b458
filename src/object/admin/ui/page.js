// Asks ui/data every few seconds and draws it. Whatever comes from a node is set as text, never as markup.
(() => {
  const PERIOD_MS = 5000, TIMEOUT_MS = 10000, COLOURS = 8, EVENTS = 20, WINDOW_MS = 300000;
  let token = "", picked = "", last = null, before = null, answeredAt = 0, timer = 0, asking = false;
  try { token = sessionStorage.getItem("ocache-token") || ""; } catch { /* a browser that keeps nothing */ }

  const colour = (i) => "n" + (i % COLOURS);

  // ---- the ring ----
  function band(from, to, inner, outer) { // parts of a whole turn, clockwise from the top
    if (to - from >= 1) to = from + 0.99999;
    const at = (t, r) => `${(160 + r * Math.sin(2 * Math.PI * t)).toFixed(2)} ${(160 - r * Math.cos(2 * Math.PI * t)).toFixed(2)}`;
    const large = to - from > 0.5 ? 1 : 0;
    return `M${at(from, outer)}A${outer} ${outer} 0 ${large} 1 ${at(to, outer)}L${at(to, inner)}A${inner} ${inner} 0 ${large} 0 ${at(from, inner)}Z`;
  }
  function drawRing(cluster) {
    const svg = $("ring"), parts = [], cells = cluster.cells, nodes = cluster.nodes;
    const chosen = nodes.findIndex((n) => n.id === picked);
    const dim = (i) => ((chosen >= 0 ? i !== chosen : nodes[i]?.routed === false) ? " dim" : "");
    for (let i = 0; i < cells.length;) { // neighbours of one owner are one shape
      let end = i + 1;
      while (end < cells.length && cells[end] === cells[i]) end++;
      parts.push(shape("path", { d: band(i / cells.length, end / cells.length, 128, 156), class: (cells[i] < 0 ? "cell empty" : "cell " + colour(cells[i])) + dim(cells[i]) }));
      i = end;
    }
    const labels = [];
    let from = 0;
    nodes.forEach((n, i) => {
      const share = n.owned / 4294967296;
      if (share <= 0) return;
      parts.push(shape("path", { d: band(from, from + share, 92, 124), class: colour(i) + dim(i) }));
      if (share > 0.025) {
        const t = 2 * Math.PI * (from + share / 2);
        labels.push(shape("text", { x: (160 + 108 * Math.sin(t)).toFixed(1), y: (160 - 108 * Math.cos(t)).toFixed(1) }, String(i + 1)));
      }
      from += share;
    });
    if (from === 0) parts.push(shape("path", { d: band(0, 1, 92, 156), class: "empty" }));
    const routed = nodes.filter((n) => n.routed).length;
    labels.push(shape("text", { x: 160, y: 150, class: "middle" }, chosen >= 0 ? percent(nodes[chosen].owned / 4294967296) : String(routed)));
    labels.push(shape("text", { x: 160, y: 178, class: "middle-small" }, chosen >= 0 ? "of the keys: no. " + (chosen + 1) : routed === 1 ? "active node" : "active nodes"));
    svg.replaceChildren(...parts, ...labels);
    svg.setAttribute("aria-label", "Ring: " + (nodes.filter((n) => n.owned > 0).map((n) => `${n.id} ${percent(n.owned / 4294967296)}`).join(", ") || "no active node"));
  }
  const STATES = { active: "● active", joining: "◐ joining", leaving: "◑ leaving", suspect: "? suspect", refusing: "✕ refusing", down: "✕ down", stopped: "○ stopped", left: "○ left" };
  const BREAKERS = ["", "circuit half open", "circuit open"];
  function linkTo(n) { // the page of another node, when its address is one that a browser can ask
    if (n.self || !/^[A-Za-z0-9.\-]+:[0-9]+$|^\[[0-9a-fA-F:.]+\]:[0-9]+$/.test(n.address)) return null;
    return node("a", { href: location.protocol + "//" + n.address + "/ui", rel: "noreferrer" }, n.address);
  }
  function drawNodes(cluster) {
    const focus = document.activeElement && document.activeElement.dataset ? document.activeElement.dataset.node : undefined;
    const rows = cluster.nodes.map((n, i) => {
      const row = node("tr"), name = node("td", { class: "name" }), no = node("td", { class: "no" }), addr = node("span", { class: "addr" });
      const badge = node("button", { type: "button", class: "badge " + colour(i), "aria-pressed": String(n.id === picked), "aria-label": `No. ${i + 1}: show the share of ${n.id}` }, String(i + 1));
      badge.dataset.node = n.id;
      badge.addEventListener("click", () => { picked = picked === n.id ? "" : n.id; draw(); });
      no.append(badge);
      addr.append(linkTo(n) || n.address || "no address");
      name.append(n.id, n.self ? node("span", { class: "faint" }, " (this node)") : "", addr);
      if (BREAKERS[n.breaker]) name.append(node("strong", {}, "Breaker " + BREAKERS[n.breaker]));
      row.append(no, name, node("td", { class: "state" + (n.state === "active" ? "" : " bad") }, STATES[n.state] || n.state),
        node("td", { class: "num share", "data-label": "Share" }, percent(n.owned / 4294967296)),
        node("td", { class: "num", "data-label": "Tokens" }, String(n.tokens)),
        node("td", { class: "num", "data-label": "Calls" }, n.self ? "–" : count(n.calls)));
      return row;
    });
    $("nodes").tBodies[0].replaceChildren(...rows);
    if (focus !== undefined) for (const b of $("nodes").querySelectorAll("button")) if (b.dataset.node === focus) b.focus();
    const more = cluster.members - cluster.nodes.length;
    $("nodes-more").hidden = !(more > 0);
    $("nodes-more").textContent = `… and ${more} more, not shown.`;
  }

  // ---- replication: the numbers are those of ocache.v1.Replication ----
  const HEALTHS = ["up", "suspect", "down"], ROLES = ["joining", "", "draining"];
  const PRESENCES = ["", "catching up", "receiving copies", "stopping", "stopped"];
  const WAITS = ["", "to return or be forgotten", "to restart", "to send its copies", "to deliver its hints"];
  function drawReplication(r) {
    $("replication").hidden = !r;
    if (!r) return;
    const share = (ppm) => (r.fallback ? "unknown" : percent(ppm / 1e6) + " of the ring");
    const filling = !r.fallback && r.notable.some((m) => PRESENCES[m.presence] === "receiving copies");
    const handedOff = r.ownerlessPpm > r.unavailablePpm && r.notable.some((m) => PRESENCES[m.presence] === "stopped");
    facts($("replication-facts"), [["Factor", r.factor + (r.nextFactor !== r.factor ? ", changing to " + r.nextFactor : "")],
      ["Voters", r.fallback ? "none" : `${r.voters} of ${r.members} members` + (r.tieBreaker ? `; ${r.tieBreaker} breaks a tie` : "")],
      ["Under-replicated", (filling ? "at most " : "") + share(r.underReplicatedPpm)], ["Unavailable", (handedOff ? "at most " : "") + share(Math.max(r.unavailablePpm, r.ownerlessPpm))], ["Hints on this node", count(r.hints)],
      ["Copying from this node", r.copyTotal > 0 ? `${percent(r.copyDone / r.copyTotal)} of ${count(r.copyTotal)} keys` : "nothing"], ["Copied since start", bytes(r.bytesSent)]]);
    const lines = r.notable.map((m) => {
      const line = node("p", { class: "id" });
      const words = [HEALTHS[m.health], ROLES[m.role], PRESENCES[m.presence], !r.fallback && !m.vote && "no vote", m.zone && "zone " + m.zone, m.hints > 0 && count(m.hints) + " hints wait for it"];
      line.append(node("strong", {}, m.id), `: ${words.filter(Boolean).join(", ")}.`, m.wait ? ` The pending change waits for it ${WAITS[m.wait]}.` : "");
      return line;
    });
    $("replicas").replaceChildren(...(lines.length ? lines : [node("p", { class: "faint" }, `Members: ${r.members}, all up to date.`)]));
  }

  // ---- traffic ----
  function drawTraffic(data) {
    const h = data.history, ms = h.milliseconds, rate = (list) => list.map((v, i) => (ms[i] > 0 ? (1000 * v) / ms[i] : 0));
    let k = ms.length, span = 0;
    while (k > 0 && span + ms[k - 1] <= WINDOW_MS) span += ms[--k];
    const recent = (list) => sum(list.slice(k)), perSecond = (list) => (span > 0 ? (1000 * recent(list)) / span : 0);
    const asked = recent(h.hits) + recent(h.misses), ratio = asked > 0 ? percent(recent(h.hits) / asked) : "no gets";
    const text = {
      calls: `${count(perSecond(h.calls))}/s, ${data.cluster ? count(perSecond(h.forwarded)) + "/s forwarded (dashed), " : ""}${count(recent(h.errors))} failed`,
      hits: asked > 0 ? `${ratio}: ${count(recent(h.hits))} hits, ${count(recent(h.misses))} misses` : "no gets",
      bytes: `${bytes(perSecond(h.downloaded))}/s read, ${bytes(perSecond(h.uploaded))}/s written (dashed)`,
    };
    drawChart("calls", data.cluster ? [rate(h.calls), rate(h.forwarded)] : [rate(h.calls)], ms, (v) => count(v) + "/s");
    drawChart("hits", [h.hits.map((v, i) => (v + h.misses[i] > 0 ? v / (v + h.misses[i]) : null))], ms, percent, 1);
    drawChart("bytes", [rate(h.downloaded), rate(h.uploaded)], ms, (v) => bytes(v) + "/s");
    for (const name of Object.keys(text)) {
      $("legend-" + name).textContent = text[name];
      $("chart-" + name).setAttribute("aria-label", text[name]);
    }
    const minutes = span > 0 ? ago(Math.round(span / 1000)) : "";
    const n = data.node, pairs = [["Keys on this node", count(n.keys)], ["Hit ratio" + (minutes && ", " + minutes), ratio], ["Calls per second", count(perSecond(h.calls))], ["Failed calls" + (minutes && ", " + minutes), count(recent(h.errors))]];
    if (data.cluster) pairs.unshift(["Active nodes", `${data.cluster.nodes.filter((m) => m.routed).length} of ${data.cluster.members}`]);
    facts($("figures"), pairs);
    facts($("store"), [["Values", bytes(n.valueBytes)], ["On disk", n.diskCapBytes > 0 ? `${bytes(n.diskBytes)} of ${bytes(n.diskCapBytes)}` : bytes(n.diskBytes) + ", no limit"], ["Garbage and overhead", bytes(n.garbageBytes)],
      ["Values in memory", `${bytes(n.memoryBytes)} of ${bytes(n.memoryLimitBytes)}`], ["Process memory", bytes(n.residentBytes)], ["Evicted since start", count(n.evicted)]]);
  }

  // ---- what changed ----
  function say(time, text) {
    const list = $("events"), item = node("li");
    item.append(node("time", { class: "faint" }, new Date(1000 * time).toLocaleTimeString()), " " + text);
    list.prepend(item);
    while (list.children.length > EVENTS) list.lastChild.remove();
    $("events-box").hidden = false;
  }
  function compare(data) {
    if (!before || !before.cluster || !data.cluster) return;
    const old = new Map(before.cluster.nodes.map((n) => [n.id, n.state]));
    for (const n of data.cluster.nodes) {
      if (!old.has(n.id)) say(data.node.time, `${n.id} came: ${n.state}`);
      else if (old.get(n.id) !== n.state) say(data.node.time, `${n.id}: ${old.get(n.id)} → ${n.state}`);
      old.delete(n.id);
    }
    if (data.cluster.nodes.length === data.cluster.members) for (const id of old.keys()) say(data.node.time, `${id} left the ring`);
    if (before.cluster.isolated !== data.cluster.isolated) say(data.node.time, data.cluster.isolated ? "this node is isolated" : "this node is no longer isolated");
  }

  // ---- all of it ----
  function notices(data) {
    const list = [], c = data.cluster;
    if (data.node.phase !== "ready") list.push(`This node is not ready: ${data.node.phase}.`);
    if (data.refusal) list.push(`Requests are refused: ${data.refusal}.`);
    else if (c && c.isolated) list.push("Isolated: this node expects peers and sees none. It serves every key alone and cannot read their values.");
    const down = c ? c.nodes.filter((n) => n.state === "down") : [];
    if (down.length) list.push(`No heartbeat from: ${down.map((n) => n.id).join(", ")}.` + (data.replication?.fallback || c.replication < 2 ? " Their values cannot be read until they return." : ""));
    const r = data.replication, failing = r ? r.notable.filter((m) => m.health > 0) : [];
    if (failing.length) list.push(`Replicas that do not answer: ${failing.map((m) => `${m.id} (${HEALTHS[m.health]})`).join(", ")}.`);
    if (r && r.fallback) list.push("Replication is off, because a node of the ring does not replicate. Each key has one copy.");
    return list.join(" ");
  }
  function draw() {
    const data = last, c = data.cluster;
    $("main").hidden = false;
    $("login").hidden = true;
    $("node-id").textContent = c ? data.node.id : "single node";
    document.title = (data.node.id ? data.node.id + " – " : "") + "OCache";
    $("summary").textContent = `${data.node.phase}, up for ${ago(Math.max(0, data.node.time - data.node.started))}, version ${data.node.version}`;
    const text = notices(data);
    $("notice").hidden = !text;
    $("notice").textContent = text;
    $("cluster").hidden = !c;
    if (c) {
      drawRing(c);
      drawNodes(c);
      $("ring-facts").textContent = c.epoch ? `Epoch ${c.epoch}, the same on every node that sees the same ring. Replication factor ${c.replication}. Isolated: ${c.isolated ? "yes" : "no"}.` : "This node has not received the ring yet.";
    }
    drawReplication(data.replication);
    drawTraffic(data);
  }
  function failed(text) {
    $("notice").hidden = false;
    $("notice").textContent = answeredAt ? `${text} Showing data from ${new Date(answeredAt).toLocaleTimeString()}.` : text;
    $("summary").textContent = "no answer";
    if (answeredAt && last.cluster) $("figures").querySelector("dd").textContent = "unknown"; // the active nodes
  }
  async function ask() {
    if (asking) return;
    asking = true;
    clearTimeout(timer);
    try {
      // A header cannot hold other characters, and no token has them.
      const headers = /^[!-~]+$/.test(token) ? { Authorization: "Bearer " + token } : {};
      const reply = await fetch("ui/data", { headers, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (reply.status === 401 || reply.status === 403) {
        $("login").hidden = false;
        $("main").hidden = true;
        $("notice").hidden = !token;
        $("notice").textContent = reply.status === 401 ? "The node rejected this token. Paste only the token, without quotes or its scope. It needs the scope metrics or admin." : "This token lacks the scope metrics.";
        $("summary").textContent = "a token is needed";
        return; // asks again when there is one
      }
      if (!reply.ok) throw new Error("status " + reply.status);
      const data = await reply.json();
      before = last;
      last = data;
      answeredAt = Date.now();
      compare(data);
      draw();
      timer = setTimeout(ask, PERIOD_MS);
    } catch (e) {
      failed(`The node does not answer (${e && e.message ? e.message : e}).`);
      timer = setTimeout(ask, PERIOD_MS);
    } finally {
      asking = false;
    }
  }
  $("login").addEventListener("submit", (e) => {
    e.preventDefault();
    token = $("token").value.trim();
    $("token").value = "";
    try { sessionStorage.setItem("ocache-token", token); } catch { /* then it is asked for again */ }
    ask();
  });
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) clearTimeout(timer);
    else if ($("login").hidden) ask();
  });
  ask();
})();
