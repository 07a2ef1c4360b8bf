apiVersion: v2
name: datad-gossip
description: A cluster cache for git repositories, packages and files
# The version of the chart. The value `image` selects that of the program.
version: 0.2.0
