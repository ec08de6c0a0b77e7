"""Adapts quorker to the process that it runs in: its imports, environment and frameworks.

`loop_choice` decides whether an async task runs on asyncio or trio. `frameworks` has what an App
does differently in a Django project.
"""
