"""`encrypted=True`: the keys and the cipher. The modules `encrypted` of the App and of Celery apply them.

keys      reads the settings
cipher    encrypts, decrypts, and makes the digests by which two encrypted tasks are compared
messages  decrypts a stored message of Celery, also where Celery is not installed
"""
