"""The web console: pages for people, served by a node. docs/console.md is its manual."""
