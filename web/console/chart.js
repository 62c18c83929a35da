// Charts of the last minutes, drawn by uPlot: steps, never curves; names and values at the end of their lines instead of a legend.
import {useEffect, useRef} from "preact/hooks"
import {plainText} from "./bidi.js"
import {clock, count, html, shorten, theme, utc} from "./ui.js"

const timeSpace = 64 // px for one label of the time axis
const lineSpace = 15
const dashes = {limit: [4, 3], dotted: [1.5, 2.5]}
const colours = {area: "--held", warning: "--warn"}

/** @type {(max: number) => number} the round number at which a scale ends */
function roundUp(max) {
  const power = 10 ** Math.floor(Math.log10(max))
  return power * [1, 2, 3, 4, 6, 8, 10].find(step => step * power >= max)
}

/** @type {(plot: any) => number[]} the values that have a grid line */
const scaleOf = ({height, scales: {y: {max}}}) => height > 120 && max % 2 === 0 ? [0, max / 2, max] : [0, max]

// Chart draws columns over at, times in ms; another array means other values. Each of lines is {name, values, kind, show}: kind is area,
// warning, limit, dotted or plain, show makes a text of a value. notes are {at, text}. labelSpace is for names and values, in px.
export function Chart({at, lines, height, notes = [], times, labelSpace = 156}) {
  const box = useRef()
  const plot = useRef()
  const latest = useRef()
  latest.current = {lines, notes}
  useEffect(() => {
    const element = box.current // uPlot may draw once more after the chart has gone, when box is empty.
    const colour = name => { // a canvas does not know light-dark()
      element.style.color = `var(${name})`
      return getComputedStyle(element).color
    }
    const step = uPlot.paths.stepped({align: 1})
    const options = {
      width: element.clientWidth, height, padding: [16, () => Math.min(labelSpace, element.clientWidth / 2), 2, 0],
      legend: {show: false}, cursor: {y: false, drag: {x: false}, sync: {key: "history"}},
      scales: {x: {range: (u, min, max) => [min, max]}, y: {range: (u, min, max) => [0, roundUp(max || 1)]}},
      axes: [
        {
          show: times, stroke: () => colour("--ink-2"), font: "11px system-ui, sans-serif", ticks: {show: false}, grid: {show: false}, size: 24, gap: 6,
          // The labels show whole seconds, so two ticks must be at least a second apart.
          space: (u, axis, min, max, width) => Math.max(timeSpace, Math.floor(width / (max - min))),
          values: (u, ticks, axis, space, seconds) => ticks.map(t =>
            u.valToPos(t, "x") < timeSpace / 2 ? "" : clock(t * 1000).slice(0, seconds < 60 ? 8 : 5)), // not cut off
        },
        {size: 0, splits: scaleOf, values: () => [], ticks: {show: false}, grid: {stroke: () => colour("--rule"), width: 1}},
      ],
      series: [{}, ...lines.map(({kind}) => ({
        width: 1.5, paths: step, points: {show: false}, dash: dashes[kind],
        stroke: () => colour(colours[kind] ?? "--ink"), fill: kind === "area" ? () => colour("--held-soft") : undefined,
      }))],
      hooks: {draw: [u => write(u, latest.current, colour)], setCursor: [u => u.redraw(false, false)]}, // the values under the pointer
    }
    plot.current = new uPlot(options, data(at, lines), element)
    const sizes = new ResizeObserver(() => plot.current.setSize({width: element.clientWidth, height}))
    sizes.observe(element)
    const dark = matchMedia("(prefers-color-scheme: dark)")
    const redraw = () => plot.current.redraw()
    dark.addEventListener("change", redraw)
    return () => {
      dark.removeEventListener("change", redraw)
      sizes.disconnect()
      plot.current.destroy()
    }
  }, [])
  useEffect(() => plot.current.setData(data(at, lines)), [at, theme.value, utc.value])
  return html`<div class="chart" ref=${box} aria-hidden="true"></div>`
}

// data ends with the last values again, so that the last step has a width.
const data = (at, lines) => [[...at, at.at(-1) + 5000].map(t => t / 1000), ...lines.map(({values}) => [...values, values.at(-1)])]

// write puts the names at the ends of the lines, one below the other where they would touch, the scale on the left, and the notes above.
function write(u, {lines, notes}, colour) {
  const {ctx} = u
  const {left, top, width, height} = u.bbox
  const px = n => n * devicePixelRatio
  const yOf = value => u.valToPos(value, "y", true)
  const style = (name, weight, align) => {
    ctx.fillStyle = colour(name)
    ctx.font = `${weight} ${px(11)}px system-ui, sans-serif`
    ctx.textAlign = align
  }
  ctx.save()
  ctx.textBaseline = "middle"

  style("--ink", 600, "left")
  const shown = u.cursor.idx ?? lines[0].values.length - 1
  const right = left + width + px(8)
  const fitting = (name, value, max = name.length) => {
    const text = plainText(`${shorten(name, max)} ${value}`)
    return max > 4 && right + ctx.measureText(text).width > ctx.canvas.width ? fitting(name, value, max - 1) : text
  }
  const labels = lines.map(({name, kind, values, show = count}) => {
    const value = values[Math.min(shown, values.length - 1)]
    return {kind, text: fitting(name, value === null ? "–" : show(value ?? 0)), y: yOf(values.at(-1) ?? 0)}
  })
  let free = top // for the next label
  labels.sort((a, b) => a.y - b.y).forEach((label, i) => {
    label.y = Math.max(free, Math.min(label.y, top + height - px(lineSpace) * (labels.length - i - 0.5)))
    free = label.y + px(lineSpace)
    ctx.fillStyle = colour(colours[label.kind] ?? "--ink")
    ctx.fillText(label.text, right, label.y)
  })

  style("--ink-2", 400, "left")
  const {show = count} = lines[0]
  for (const value of scaleOf(u)) {
    if (show(value) !== show(0)) ctx.fillText(show(value), left, yOf(value) - px(7))
  }

  style("--ink-2", 400, "center")
  for (const {at, text} of notes) {
    const half = ctx.measureText(text).width / 2
    ctx.fillText(text, Math.min(Math.max(u.valToPos(at / 1000, "x", true), left + px(timeSpace) + half), left + width - half), px(8))
  }
  ctx.restore()
}
