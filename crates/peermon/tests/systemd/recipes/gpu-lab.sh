# Two machines with two imitated GPUs each. On the first, one is busy and one is held but idle.

start_mail_server
cc -shared -fPIC -o libnvidia-ml.so.1 nvml.c
systemd-run --quiet --unit notebook --uid nobody sleep infinity
pid=$(systemctl show --value --property MainPID notebook)
printf 'id=0 busy=97 used=60000\nid=1 used=20000 pid=%s\n' "$pid" >/etc/nvml-state
printf 'id=2\nid=3\n' | ssh gpu-2 'cat >/etc/nvml-state'

for node in "${nodes[@]}"; do
    ssh "$node" 'cat >/usr/lib/libnvidia-ml.so.1 && touch /dev/nvidiactl &&
        mkdir /etc/systemd/system/peermon.service.d &&
        printf "[Service]\nEnvironment=NVML_STATE=/etc/nvml-state\n" \
            >/etc/systemd/system/peermon.service.d/nvml.conf' <libnvidia-ml.so.1
done
ssh gpu-2 mkdir "$PWD"
form_cluster "${nodes[@]}"
