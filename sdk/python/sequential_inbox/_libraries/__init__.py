"""The private members of other libraries that we use, in one file for each library. None of them is used for speed.

A new release of a library can rename such a member. If we only set or replace that member, nothing would fail, but a
protection would be gone. Each file therefore lists its members, and a consumer checks that list when it is created.
"""
