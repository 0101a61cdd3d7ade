"""The page of a running receiver, for the person on call: what is wrong, what to do, and what was stored lately.

`views` has the pages, and `facts` reads what they show. Nothing here changes anything. It needs the extra `web`.
"""
