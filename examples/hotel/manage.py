"""Runs the management commands of the hotel."""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "hotel.settings")
    execute_from_command_line(sys.argv)
