"""A model of a cloud volume, and the rows that are measured on it. benches/compare/cloud.py runs them.

These modules use those in benches/compare, so both that folder and benches must be on Python's path.
"""
