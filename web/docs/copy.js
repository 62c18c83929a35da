// Gives each block of code a button that copies it. Of a transcript, the button copies the commands and not their output.

/** @param {Element} block */
function addButton(block) {
  const parts = [...block.querySelectorAll("kbd, code:not(.language-console)")]
  if (!parts.length) return
  const button = Object.assign(document.createElement("button"), {textContent: "Copy", ariaLive: "polite"})
  button.addEventListener("click", async () => {
    const copying = navigator.clipboard.writeText(parts.map(part => part.textContent).join("\n"))
    button.textContent = await copying.then(() => "Copied", () => "Failed")
    setTimeout(() => button.textContent = "Copy", 2000)
  })
  const frame = Object.assign(document.createElement("div"), {className: "copyable"})
  block.replaceWith(frame)
  frame.append(block, button)
}

// Browsers offer the clipboard only to pages that come over HTTPS or from this machine.
if (navigator.clipboard) document.querySelectorAll("article pre").forEach(addButton)
