// A plot of the history over time. Incidents are shaded.

import { element, setText } from "../dom.js";
import { time } from "../format.js";

const HEIGHT = 130;
const SPAN_MIN_MS = 60_000;
/** Lines differ in their dashes, and not only in their colours. */
const STYLES = [
  { colour: "--accent", className: "line" },
  { colour: "--bad", className: "line dashed bad", dash: [6, 4] },
];

const css = (name) => getComputedStyle(document.documentElement).getPropertyValue(name);

export class Plot {
  #lines;
  #format;
  #values;
  #box = element("div", "plot");
  #chart;
  #incidents = [];

  /** `lines` are up to two `{label, value(sample)}`. `format` turns a value into text. */
  constructor(parent, title, lines, format) {
    [this.#lines, this.#format] = [lines, format];
    this.#values = lines.map(() => element("b"));
    const keys = lines.map(({ label }, index) =>
      element("span", "", element("i", STYLES[index].className), `${label} `, this.#values[index]),
    );
    parent.append(element("h3", "", title), this.#box, element("p", "legend", ...keys));
  }

  render({ history: { samples }, incidents }) {
    this.#incidents = incidents.all;
    this.#chart ??= new uPlot(this.#options(), [], this.#box);
    const columns = this.#lines.map(({ value }) => samples.map((sample) => value(sample) ?? null));
    this.#chart.setSize({ width: this.#box.clientWidth, height: HEIGHT });
    this.#chart.setData([samples.map((sample) => sample.time), ...columns]);
    this.#showValues();
  }

  #options() {
    const axis = { stroke: () => css("--muted"), font: `11px ${css("--sans")}`, ticks: { show: false } };
    const series = this.#lines.map((_, index) => ({
      stroke: () => css(STYLES[index].colour),
      fill: index === 0 ? () => `${css("--accent")}1c` : undefined,
      dash: STYLES[index].dash?.map((length) => length * devicePixelRatio),
      width: 1.75,
      points: { show: false },
    }));
    return {
      width: this.#box.clientWidth,
      height: HEIGHT,
      ms: 1,
      padding: [8, 24, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      scales: {
        x: { range: (_, first, last) => [Math.min(first, last - SPAN_MIN_MS), last] },
        y: { range: (_, least, most) => [0, Math.max(4, 1.15 * most)] },
      },
      axes: [
        { ...axis, size: 24, space: 90, grid: { show: false }, values: (_, times) => times.map(time) },
        {
          ...axis,
          size: 56,
          space: 28,
          grid: { stroke: () => css("--line"), width: 1 },
          values: (_, values) => values.map(this.#format),
        },
      ],
      series: [{}, ...series],
      hooks: { setCursor: [() => this.#showValues()], drawClear: [(chart) => this.#shade(chart)] },
    };
  }

  /** Shows the values under the pointer, or else the newest. */
  #showValues() {
    const { data, cursor } = this.#chart;
    this.#values.forEach((target, index) => setText(target, this.#format(data[index + 1]?.at(cursor.idx ?? -1))));
  }

  #shade(chart) {
    const { left, top, width, height } = chart.bbox;
    const x = (ms) => Math.min(left + width, Math.max(left, chart.valToPos(ms, "x", true)));
    chart.ctx.save();
    chart.ctx.fillStyle = `${css("--bad")}1f`;
    for (const { began, ended = Date.now() } of this.#incidents) {
      chart.ctx.fillRect(x(began), top, x(ended) - x(began), height);
    }
    chart.ctx.restore();
  }
}
