"""Tests that build the files of a release and install them as the manual says."""
