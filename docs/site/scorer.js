// Ranks the results of the search: what a title names comes first, and history and internals come last.
// Sphinx puts this file after its own `Scorer`, whose scores are 2 to about 25.
Scorer.score = ([page, title, anchor, , score]) => {
  const words = new URLSearchParams(location.search).get("q").toLowerCase().split(/\s+/);
  const isPython = page.startsWith("docs/reference/python/");
  if (!isPython && words.every((word) => title.toLowerCase().includes(word))) score += anchor ? 15 : 20;
  return /^(docs\/(adr|replication-rules)|CHANGELOG|tests\/)/.test(page) ? score - 25 : score;
};
