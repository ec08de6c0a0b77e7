// Lets the theme's search answer whole questions.
//
// The theme searches for every word as a prefix, so the "do" in "How do I retry?" finds "Docker",
// while "retry" misses "Retries". This script drops filler words and word endings from a query on
// its way to the theme's search worker. The theme has no option for that.
{
  const FILLERS = new Set(
    `a an and are at be by can do does for from how i if in is it me my of on or should that the there
     to use what when where which why with you`.split(/\s+/),
  );
  const ENDING = /(?<=^[a-z]{4,})(ies|ing|ed|es|e|y)$|(?<=^[a-z]{3,})s$/;

  const keywords = (query) =>
    query
      .toLowerCase()
      .split(/[\s?,]+/)
      .filter((word) => word && !FILLERS.has(word))
      .map((word) => word.replace(ENDING, ""))
      .join(" ");

  const post = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (message, ...rest) {
    const isPlainQuery = typeof message?.data === "string" && !message.data.includes('"');
    const data = isPlainQuery && keywords(message.data);
    post.call(this, data ? { ...message, data } : message, ...rest);
  };
}
