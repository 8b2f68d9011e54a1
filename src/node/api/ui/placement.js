// The sections on where the keys are: the ring, and a membership change. Many clusters need neither.

import { SLICES, bar, colour, copiesOf, count, digits, el, listed, nameOf, percent, small, svg, zonesOf } from "./helpers.js";

/** Draws one circle of the ring chart. Each of `parts` has a size (`copies`) and a colour class (`tone`). */
function arcs(parts, r, width) {
  const total = copiesOf(parts);
  let from = 0;
  return parts.filter((it) => it.copies).map(({ copies, tone }) => {
    const length = (100 * copies) / total;
    const drawn = length < 100 ? Math.max(length - 0.6, length / 2) : length;
    from += length;
    return svg("circle", { class: tone, r, pathLength: 100, transform: "rotate(-90)", "stroke-width": width,
      "stroke-dasharray": `${drawn} ${100 - drawn}`, "stroke-dashoffset": length - from });
  });
}

export function ring({ members, n }) {
  const parts = members.map((it, at) => ({ ...it, name: nameOf(it), tone: colour(at) }));
  const zones = zonesOf(members).sort().map((zone, at) => {
    const within = parts.filter((it) => it.zone === zone);
    return { name: zone || "no zone", within, copies: copiesOf(within), tone: `z${at % 4}` };
  });
  const [hasZones, total] = [members.some((it) => it.zone), copiesOf(members)];
  const legend = (title, what, all, whole) => el("ul", { class: "legend" }, el("li", {}, small(title), small(what)),
    all.map((it) => el("li", { class: it.tone }, el("span", {}, it.name), el("span", {}, percent(it.copies / whole)))));
  const picture = svg("svg", { class: "ring", viewBox: "-50 -50 100 100", "aria-hidden": true },
    arcs(zones.flatMap((it) => it.within), hasZones ? 36 : 42, 13), hasZones && arcs(zones, 47, 5),
    svg("text", { y: 2 }, `${n}×`), svg("text", { y: 12 }, "each key"));
  return el("section", { id: "ring" }, el("h2", {}, "Ring"), el("div", { class: "shares" }, picture,
    legend("Member", "Share of keys it keeps", parts, SLICES), hasZones && legend("Zone", "Share of all replicas", zones, total)));
}

export function moving(change) {
  const progress = change.slices ? Math.floor((100 * (change.slices - change.slices_left)) / change.slices) / 100 : 1;
  const waits = change.waits_for?.length && small(`Still handing over: ${listed(change.waits_for)}`);
  return el("section", { id: "change" }, el("h2", {}, "Membership change"),
    el("p", { class: "figure" }, percent(progress), small(change.what)), bar(progress, "note"),
    el("div", { class: "ends" }, small(`${digits(change.slices_left)} of ${count(change.slices, "slice")} left`), waits));
}
