"""Delete the receipts of `once`, and the messages of `first_time`.

cleaner      when that happens
receipts     deletes receipts
messages     deletes old messages
databases    does so in the other databases of a Django project
one_message  deletes one of them, so that it can be sent again
"""
