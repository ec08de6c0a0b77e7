"""Draws the parts of cases that every subject has. A subject adds its own generators in its
package."""
