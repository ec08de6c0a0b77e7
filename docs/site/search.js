// Lets the theme's search answer whole questions.
//
// The theme searches for every word as a prefix, so the "do" in "How do I retry?" finds "Docker",
// while "retry" misses "Retries". This script drops filler words and word endings from a query on
// its way to the theme's search worker. The theme has no option for that.
{
  const FILLERS = new Set(
    `a an and are at be by can do does for from how i if in is it me my not of on or should that the there
     to use what when where which why with you`.split(/\s+/),
  );
  const ENDING = /(?<=^[a-z]{4,})(ies|ing|ed|es|e|y)$|(?<=^[a-z]{3,})s$/;
  const SHORT = /^[a-z]{1,3}$/; // A weight, as in "run^1", turns off the prefix match with "runbook".

  const keywords = (query) =>
    query
      .toLowerCase()
      .split(/[\s?,]+/)
      .filter((word) => word && !FILLERS.has(word))
      .map((word) => word.replace(ENDING, ""))
      .map((word, _, words) => (words.length > 1 && SHORT.test(word) ? `${word}^1` : word))
      .join(" ");

  const post = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (message, ...rest) {
    const isPlainQuery = typeof message?.data === "string" && !message.data.includes('"');
    const data = isPlainQuery && keywords(message.data);
    post.call(this, data ? { ...message, data } : message, ...rest);
  };
}
