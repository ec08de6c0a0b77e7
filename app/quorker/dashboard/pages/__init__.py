"""The HTML pages. Each module has the views of one subject, and lists them in `ROUTES`.

A view parses its request, calls `quorker.admin`, and hands the typed rows to a template. A button
sends a form, whose view redirects back to a page with `done=` in the address, so that the page can
say what happened. Every page works without JavaScript.
"""
