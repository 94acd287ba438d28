"""The web app that a node serves at `/app`: ES modules in `static/`, with no build step."""
