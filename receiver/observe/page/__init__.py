"""The diagnostic web pages of a running receiver: what is wrong, what to do about it, and what was stored lately.

They are for the operator on call. `receiver consume --page` serves them alone, and `receiver work --page` behind the
dashboard. `views` has the pages, and `data` reads what they show. Nothing here changes anything. It needs the extra
`web`.
"""
