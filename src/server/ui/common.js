"use strict";
// What both daemons' pages use. The build puts this file in front of each page.js.
const $ = (id) => document.getElementById(id);
const SVG = "http://www.w3.org/2000/svg";
function node(name, attributes, text) {
  const e = document.createElement(name);
  for (const [k, v] of Object.entries(attributes || {})) e.setAttribute(k, v);
  if (text !== undefined) e.textContent = text;
  return e;
}
function shape(name, attributes, text) {
  const e = document.createElementNS(SVG, name);
  for (const [k, v] of Object.entries(attributes)) e.setAttribute(k, v);
  if (text !== undefined) e.textContent = text;
  return e;
}
function scaled(v, base, units) {
  let i = 0;
  while (v >= base && i < units.length - 1) { v /= base; i++; }
  return (v >= 100 || (i === 0 && Number.isInteger(v)) ? Math.round(v).toString() : v.toPrecision(v < 1 ? 2 : 3)) + units[i];
}
const count = (v) => scaled(v, 1000, ["", "\u00a0k", "\u00a0M", "\u00a0G", "\u00a0T"]);
const bytes = (v) => scaled(v, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"].map((u) => "\u00a0" + u));
const percent = (v) => (100 * v).toFixed(v > 0 && v < 0.1 ? 2 : 1) + "\u00a0%";
function ago(s) {
  if (s < 120) return s + " s";
  if (s < 7200) return Math.round(s / 60) + " min";
  return s < 172800 ? Math.round(s / 3600) + " h" : Math.round(s / 86400) + " days";
}
const sum = (list) => list.reduce((a, b) => a + b, 0);
function facts(list, pairs) {
  list.replaceChildren(...pairs.map(([name, value]) => {
    const box = node("div");
    box.append(node("dt", {}, name), node("dd", {}, value));
    return box;
  }));
}
function drawChart(name, lines, ms, format, top) { // lines: lists with null where nothing is known
  const W = 300, H = 110, L = 4, R = 4, T = 14, B = 16, svg = $("chart-" + name), parts = [];
  const all = lines.flat().filter((v) => v !== null), max = top || Math.max(1, ...all);
  const total = Math.max(sum(ms), 60000), y = (v) => T + (H - T - B) * (1 - v / max);
  for (const v of [0, max / 2, max]) parts.push(shape("line", { x1: L, x2: W - R, y1: y(v), y2: y(v), class: "grid" }));
  parts.push(shape("text", { x: L, y: T - 3 }, format(max)), shape("text", { x: L, y: H - 4 }, ago(Math.round(total / 1000)) + " ago"));
  parts.push(shape("text", { x: W - R, y: H - 4, "text-anchor": "end" }, "now"));
  lines.forEach((line, i) => {
    let d = "", pen = false, left = sum(ms);
    line.forEach((v, k) => {
      left -= ms[k];
      if (v === null) { pen = false; return; }
      const x = L + (W - L - R) * (1 - left / total), from = L + (W - L - R) * (1 - (left + ms[k]) / total);
      d += pen ? `L${x.toFixed(1)} ${y(v).toFixed(1)}` : `M${from.toFixed(1)} ${y(v).toFixed(1)}L${x.toFixed(1)} ${y(v).toFixed(1)}`;
      pen = true;
    });
    if (d) parts.push(shape("path", { d, class: i ? "line second" : "line" }));
  });
  svg.replaceChildren(...parts);
}
