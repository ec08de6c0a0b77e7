from quorker import App

app = App("store", imports=["quorker.contrib.django_workers"])
