"use strict";

const MAX_TOOLTIP_LINES = 12;
const checkboxes = [...document.querySelectorAll("form input")];
const layers = [...document.querySelectorAll("[data-setting]")];
const tooltip = document.getElementById("tooltip");

function applySelection() {
  for (const layer of layers) {
    layer.classList.toggle("deselected", !checkboxes[layer.dataset.setting].checked);
  }
  const shown = checkboxes.filter((box) => box.checked).length;
  document.querySelector("output").textContent = `Showing ${shown} of ${checkboxes.length} settings`;
}

// Fades all settings but the checkbox's own. Without a ticked checkbox, fades none.
function highlight(box) {
  for (const layer of layers) {
    layer.classList.toggle("faded", Boolean(box?.checked) && layer.dataset.setting !== box.value);
  }
}

// Lists every point under the pointer, because settings often coincide.
function showTooltip({ clientX: x, clientY: y }) {
  const lines = document.elementsFromPoint(x, y).flatMap((element) => element.dataset.tip ?? []).reverse();
  const omitted = lines.splice(MAX_TOOLTIP_LINES).length;
  tooltip.textContent = lines.join("\n") + (omitted ? `\nand ${omitted} more` : "");
  tooltip.hidden = lines.length === 0;
  tooltip.style.left = `${Math.max(0, Math.min(x + 14, innerWidth - tooltip.offsetWidth - 20))}px`;
  tooltip.style.top = `${Math.min(y + 14, innerHeight - tooltip.offsetHeight)}px`;
}

for (const box of checkboxes) {
  box.addEventListener("change", () => {
    applySelection();
    highlight(null);
  });
  box.parentElement.addEventListener("pointerenter", () => highlight(box));
  box.parentElement.addEventListener("pointerleave", () => highlight(null));
}
for (const button of document.querySelectorAll("form button")) {
  button.addEventListener("click", () => {
    for (const box of checkboxes) {
      box.checked = button.value === "all" || (button.value === "best" && box.dataset.best === "true");
    }
    applySelection();
  });
}
document.addEventListener("pointermove", showTooltip);
document.addEventListener("pointerdown", showTooltip);
document.addEventListener("scroll", () => (tooltip.hidden = true));
applySelection();
