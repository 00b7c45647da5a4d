FROM docker.io/library/python:3.13
COPY manage.py /app/manage.py
