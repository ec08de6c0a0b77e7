"""A Django shop that sells the rooms of a hotel for one night."""
