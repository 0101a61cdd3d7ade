# One image for `receiver` and for `orbit serve`:
#
#   docker build -f deploy/Dockerfile -t result-inbox .
#   docker run --read-only --env-file receiver.env result-inbox consume --wait
#   docker run --read-only --env-file orbit.env --entrypoint orbit result-inbox serve --listen 0.0.0.0:8080
FROM python:3.14-slim AS build
WORKDIR /src
COPY . .
# The versions that the tests use.
RUN sed -n 's/^\([A-Za-z0-9._-]*==[^ ]*\).*/\1/p' requirements.lock > /constraints.txt \
 && python -m venv /opt/result-inbox \
 && /opt/result-inbox/bin/pip install --no-cache-dir --constraint /constraints.txt '.[receiver,server]' \
 && /opt/result-inbox/bin/pip uninstall --yes pip

FROM python:3.14-slim
COPY --from=build /opt/result-inbox /opt/result-inbox
ENV PATH=/opt/result-inbox/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
# Numeric, so that Kubernetes can check `runAsNonRoot`.
USER 10001:10001
# `receiver consume` and `orbit serve` drain for 10 seconds. Give them 20: docker stop --time 20.
# `receiver work` needs up to 28 seconds, so give it 35.
STOPSIGNAL SIGTERM
ENTRYPOINT ["receiver"]
CMD ["consume", "--wait"]
