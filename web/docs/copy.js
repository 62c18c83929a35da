// Gives each block of code a button that copies it. Of a transcript, the button copies the commands and not their output.

import {copy} from "../clipboard.js"

/** @param {Element} block */
function addButton(block) {
  const parts = [...block.querySelectorAll("kbd, code:not(.language-console)")]
  if (!parts.length) return
  const button = Object.assign(document.createElement("button"), {textContent: "Copy", ariaLive: "polite"})
  button.addEventListener("click", async () => {
    const copied = await copy(parts.map(part => part.textContent).join("\n"))
    button.textContent = copied ? "Copied" : "Failed"
    setTimeout(() => button.textContent = "Copy", 2000)
  })
  const frame = Object.assign(document.createElement("div"), {className: "copyable"})
  block.replaceWith(frame)
  frame.append(block, button)
}

document.querySelectorAll("article pre").forEach(addButton)
