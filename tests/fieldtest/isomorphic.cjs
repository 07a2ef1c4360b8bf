// `isomorphic.cjs URL TOKEN` clones into the working directory with isomorphic-git, which NODE_PATH has to reach.
const fs = require("node:fs");
const git = require("isomorphic-git");
const http = require("isomorphic-git/http/node");

const [url, token] = process.argv.slice(2);
git.clone({ fs, http, dir: ".", url, headers: { Authorization: `Bearer ${token}` }, noCheckout: true });
