"""The app that the chaos test deploys. Its programs record what they do in a directory outside narun."""
