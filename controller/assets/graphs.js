// Shows the values of the step under the pointer, or of the one that the arrow keys have reached, in place of the present ones.
// The graphs are complete without this script.

const DAY_MILLIS = 86400000;
// The graph that is being read, its step, and the texts that it had before.
let reading;

function read(graph, wanted) {
  const [from, length, steps] = ["from", "step", "steps"].map((name) => Number(graph.dataset[name]));
  const cells = [graph.querySelector(".when"), ...graph.querySelectorAll("[data-values]")];
  if (reading?.graph !== graph) {
    leave();
    reading = { graph, cells, texts: cells.map((cell) => cell.textContent) };
    // The page's refresh leaves it alone meanwhile.
    graph.setAttribute("data-keep", "");
    graph.querySelector("table").setAttribute("aria-live", "polite");
  }
  const step = (reading.step = Math.max(0, Math.min(steps - 1, wanted)));
  const time = new Date(from + step * length).toISOString().replace("T", " ");
  cells[0].textContent = length >= DAY_MILLIS ? time.slice(0, 10) : length * steps > DAY_MILLIS ? time.slice(5, 16) : time.slice(11, 19);
  for (const cell of cells.slice(1)) cell.textContent = cell.dataset.values.split("|")[step] || "-";
  for (const end of ["x1", "x2"]) graph.querySelector(".cursor").setAttribute(end, `${((step + 0.5) / steps) * 100}%`);
}

function leave() {
  if (!reading) return;
  const { graph, cells, texts } = reading;
  graph.querySelector("table").removeAttribute("aria-live");
  cells.forEach((cell, place) => (cell.textContent = texts[place]));
  graph.querySelector(".cursor").removeAttribute("x1");
  graph.removeAttribute("data-keep");
  reading = undefined;
}

function point({ target, clientX }) {
  const plot = target.closest?.(".plot");
  if (!plot) return leave();
  const [graph, { left, width }] = [plot.closest(".graph"), plot.getBoundingClientRect()];
  read(graph, Math.floor(((clientX - left) / width) * graph.dataset.steps));
}

document.addEventListener("pointermove", point);
document.addEventListener("pointerdown", point);
document.addEventListener("focusout", ({ target }) => reading?.graph.contains(target) && leave());
document.addEventListener("keydown", (key) => {
  const graph = key.target.closest?.(".graph");
  const by = { ArrowLeft: -1, ArrowRight: 1, PageUp: -30, PageDown: 30, Home: -Infinity, End: Infinity }[key.key];
  if (key.key === "Escape") leave();
  if (!graph || !by) return;
  key.preventDefault();
  read(graph, (reading?.graph === graph ? reading.step : Number(graph.dataset.steps)) + by);
});
