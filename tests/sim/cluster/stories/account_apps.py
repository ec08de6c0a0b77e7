"""Has Apps in which each task has one obstacle."""

from quorker import NO_RETRY, App, Debounce, Rate, Retry

app = App("obstacles")
app.task(name="plain")(lambda n=0: None)
app.task(name="fragile", retry=NO_RETRY)(lambda n=0: None)
app.task(name="retried", retry=Retry(max=1, delays=[2]))(lambda: None)
app.task(name="brief", expires=1)(lambda n=0: None)
app.task(name="rated", rate=Rate(1, per=2))(lambda: None)
app.task(name="alone", concurrency=1)(lambda: None)
app.task(name="in_order", ordered="{key}")(lambda key: None)
app.task(name="of_tenant", tenant="{name}")(lambda name, n=0: None)
app.task(name="debounced", unique="one", debounce=Debounce(2))(lambda n: None)

newer = App("obstacles")
newer.task(name="added")(lambda: None)

unique = App("unique")
unique.recurring(every=2, name="report", unique="report")(lambda: None)

# Time zero is at second 30 of its minute, so these slots come after 5 and 10 seconds.
once = App("once")
once.recurring("35,40 * * * * *", name="report")(lambda: None)

skip = App("skip")
skip.recurring(every=5, name="report", misfire="skip", grace=1)(lambda: None)
