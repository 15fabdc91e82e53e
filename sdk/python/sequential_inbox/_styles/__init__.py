"""All that differs between the two *styles* of a consumer: threads and asyncio.

The package's logic is written as coroutines for both. With threads, everything that they await blocks instead of
suspending, so they need no event loop: finish() runs a coroutine to its end like an ordinary function. Only an
errand suspends a coroutine, as errands.py explains.
"""
