"""`libgit2.py URL TOKEN DEPTH` clones into the current folder with libgit2. A depth of 0 is the whole history."""

import sys

import pygit2

url, token, depth = sys.argv[1:]
login = pygit2.RemoteCallbacks(credentials=pygit2.UserPass("ci", token))
pygit2.clone_repository(url, ".", bare=True, callbacks=login, depth=int(depth))
