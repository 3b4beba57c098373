FROM scratch AS probe
COPY root /
ENTRYPOINT ["/probe"]
CMD ["serve"]

FROM probe AS checked
HEALTHCHECK --interval=1s --start-period=60s --start-interval=1s CMD ["/probe", "health"]

FROM probe AS configured
ENV OF_IMAGE=1 OVERRIDDEN=image
USER app
WORKDIR /tmp
STOPSIGNAL SIGUSR1
VOLUME /m/of-image
