"""Takes orders, fulfils them and sends receipts."""
