// Draws the page's diagrams. They are on white in both themes: see manual.css.
mermaid.initialize({ startOnLoad: false, theme: "neutral" });
mermaid.run();
