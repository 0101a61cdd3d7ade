"""What happens in a worker's slot.

announcing   tells Celery of the ends that its tracer has not seen
bodies       reads a large message again, where its task runs
"""
