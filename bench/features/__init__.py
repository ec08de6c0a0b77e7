"""The groups of work that `feature_growth.py` times."""
