"""What people and monitoring see of a receiver: metrics, problems, its tasks and the page.

Only `mistakes` and `beat` write rows.
"""
